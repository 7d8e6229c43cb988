//! Parses the reply of `INFO`.

/// The name and value of each field, in order.
pub fn fields(info: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = info.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.trim_end().split_once(':'))
}

/// The value of a field.
pub fn field<'i>(info: &'i str, name: &str) -> Option<&'i str> {
    fields(info).find_map(|(field, value)| (field == name).then_some(value))
}

/// One item of a compound value such as `keys=3,expires=0`.
pub fn subfield<'v>(value: &'v str, name: &str) -> Option<&'v str> {
    value.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Makes a user's text a part of a field's name. Bytes that could end the name or the line become
/// `%XX`, as in a URL.
pub fn escape_name(name: &[u8]) -> String {
    let escape = |byte: &u8| {
        if byte.is_ascii_graphic() && !b"%:,=#".contains(byte) {
            char::from(*byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    name.iter().map(escape).collect()
}

/// Undoes [`escape_name`]. A name that is not UTF-8 stays escaped, so that it remains distinct.
pub fn unescape_name(escaped: &str) -> String {
    let unescape = || {
        let mut parts = escaped.split('%');
        let mut bytes = parts.next()?.as_bytes().to_vec();
        for part in parts {
            let (digits, rest) = part.split_at_checked(2)?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            bytes.extend_from_slice(rest.as_bytes());
        }
        String::from_utf8(bytes).ok()
    };
    unescape().unwrap_or_else(|| escaped.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_names_match() {
        let info = "# A: b\r\nmaster_host:::1\r\n\r\ndb0:keys_x=1,keys=3\r\n";
        assert_eq!(fields(info).count(), 2);
        assert_eq!((field(info, "master_host"), field(info, "master")), (Some("::1"), None));
        assert_eq!(field(info, "db0").and_then(|db| subfield(db, "keys")), Some("3"));
    }
}
