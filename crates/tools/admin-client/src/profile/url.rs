//! `redis://` and `rediss://` URLs. Errors never quote a URL, which may hold a password.

use anyhow::{Context, bail, ensure};
use percent_encoding::percent_decode_str;
use slotward_config::text_of;
use slotward_types::host_port;

use super::Profile;

const SYNTAX: &str = "invalid URL: expected redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DB], with special characters percent-encoded";

/// Replaces URLs by their addresses. Their other parts fill the unset fields.
pub(super) fn expand(mut profile: Profile) -> anyhow::Result<Profile> {
    let has_url = profile.cluster.iter().any(|entry| entry.contains("://"));
    for entry in std::mem::take(&mut profile.cluster) {
        let address = match entry.split_once("://") {
            Some((scheme, rest)) => apply(scheme, rest, &mut profile)?,
            // The list was split at a comma in a password.
            None if has_url && entry.contains('@') => bail!(SYNTAX),
            // A URL without its scheme. In an address, only a bus port follows `@`.
            None if entry
                .rsplit_once('@')
                .is_some_and(|(_, rest)| rest.parse::<u16>().is_err()) =>
            {
                bail!(SYNTAX)
            }
            None => entry,
        };
        profile.cluster.push(address);
    }
    Ok(profile)
}

fn apply(scheme: &str, rest: &str, profile: &mut Profile) -> anyhow::Result<String> {
    match scheme.to_ascii_lowercase().as_str() {
        "redis" | "valkey" => {}
        "rediss" | "valkeys" => profile.tls = Some(true),
        _ => bail!(SYNTAX),
    }
    let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
    ensure!(!rest.contains('?'), "query parameters in a URL are not supported: use options");
    // As in redis-cli, a single word is the password.
    let (user, password) = login.split_once(':').unwrap_or(("", login));
    for (field, encoded) in [(&mut profile.user, user), (&mut profile.pass, password)] {
        if !encoded.is_empty() {
            field.get_or_insert_with(|| text_of(&percent_decode_str(encoded).collect::<Vec<_>>()));
        }
    }
    let (authority, db) = rest.split_once('/').unwrap_or((rest, ""));
    if !db.is_empty() {
        profile.db.get_or_insert(db.parse().ok().context(SYNTAX)?);
    }
    let has_port = authority.contains(':') && !authority.ends_with(']');
    let address = if has_port { authority.to_owned() } else { format!("{authority}:6379") };
    ensure!(host_port::parse(&address).is_some(), SYNTAX);
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_split_into_settings() {
        let parse = |url: &str| {
            expand(Profile {
                cluster: url.split(',').map(Into::into).collect(),
                ..Profile::default()
            })
        };
        for (url, want) in [
            ("redis://h/", "{cluster: 'h:6379'}"),
            ("redis://secret@[::1]", "{cluster: '[::1]:6379', pass: secret}"),
            (
                "REDISS://u:a%2Cb:@/+@h:7/3",
                "{cluster: 'h:7', user: u, pass: 'a,b:@/+', db: 3, tls: on}",
            ),
        ] {
            assert_eq!(parse(url).unwrap(), serde_yaml::from_str(want).unwrap());
        }
        for url in [
            "http://:secret@h",
            "redis://",
            "redis://u:secret",
            "redis://h/x",
            "u:secret@h:1",
            "u:secret@h",
            "redis://a,secret@h",
        ] {
            assert!(!format!("{:#}", parse(url).unwrap_err()).contains("secret"), "{url}");
        }
    }
}
