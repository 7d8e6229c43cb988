//! Functions in expressions.

use std::collections::BTreeSet;
use std::sync::Arc;

use slotward_types::geo::distance;

use super::calendar;
use crate::bytes::{characters, count, floor_boundary};
use crate::error::{SearchError, text as show};
use crate::value::Value;

/// Maximum length of a generated string. Otherwise each step could double it.
const TEXT_BYTES_MAX: usize = 1 << 24;

/// Maximum number of parts that `split` returns.
const PARTS_MAX: usize = 1 << 20;

macro_rules! functions {
    ($($name:ident $text:literal $least:literal $most:literal,)*) => {
        /// A function.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Function {
            $($name,)*
        }

        impl Function {
            /// Name and minimum and maximum arity of each function.
            const ALL: &[(&str, Function, usize, usize)] =
                &[$(($text, Function::$name, $least, $most),)*];
        }
    };
}

functions! {
    Log "log" 1 1,
    Log2 "log2" 1 1,
    Exp "exp" 1 1,
    Abs "abs" 1 1,
    Ceil "ceil" 1 1,
    Floor "floor" 1 1,
    Sqrt "sqrt" 1 1,
    Upper "upper" 1 1,
    Lower "lower" 1 1,
    StrLen "strlen" 1 1,
    Substr "substr" 3 3,
    StartsWith "startswith" 2 2,
    Contains "contains" 2 2,
    Split "split" 1 3,
    Format "format" 1 100,
    ToNumber "to_number" 1 1,
    ToStr "to_str" 1 1,
    Exists "exists" 1 1,
    Case "case" 3 3,
    MatchedTerms "matched_terms" 0 1,
    GeoDistance "geodistance" 2 4,
    TimeFmt "timefmt" 1 2,
    ParseTime "parsetime" 2 2,
    Minute "minute" 1 1,
    Hour "hour" 1 1,
    Day "day" 1 1,
    Month "month" 1 1,
    DayOfWeek "dayofweek" 1 1,
    DayOfMonth "dayofmonth" 1 1,
    DayOfYear "dayofyear" 1 1,
    Year "year" 1 1,
    MonthOfYear "monthofyear" 1 1,
}

impl Function {
    pub(super) fn from_name(name: &[u8]) -> Option<Function> {
        let found = Function::ALL.iter().find(|row| name.eq_ignore_ascii_case(row.0.as_bytes()));
        found.map(|row| row.1)
    }

    fn row(self) -> &'static (&'static str, Function, usize, usize) {
        Function::ALL.iter().find(|row| row.1 == self).expect("every function has a row")
    }

    pub(super) fn accepts_arity(self, arguments: usize) -> bool {
        let (.., min, max) = *self.row();
        (min..=max).contains(&arguments)
    }

    /// Calls the function. The arity has already been checked.
    pub(super) fn call(self, arguments: &[Value]) -> Result<Value, SearchError> {
        let first = &arguments[0];
        let number = |f: fn(f64) -> f64| Value::Number(first.number().map_or(f64::NAN, f));
        let time = |f: fn(i64) -> Option<i64>| {
            let seconds = first.number().filter(|seconds| (0.0..4e11).contains(seconds));
            let result = seconds.and_then(|seconds| f(seconds as i64));
            result.map_or(Value::Null, |result| Value::Number(result as f64))
        };
        Ok(match self {
            Function::Log => number(f64::ln),
            Function::Log2 => number(f64::log2),
            Function::Exp => number(f64::exp),
            Function::Abs => number(f64::abs),
            Function::Ceil => number(f64::ceil),
            Function::Floor => number(f64::floor),
            Function::Sqrt => number(f64::sqrt),
            Function::Upper => map_text(first, |text| text.to_uppercase()),
            Function::Lower => map_text(first, |text| text.to_lowercase()),
            Function::StrLen => Value::Number(self.text(arguments, 0)?.len() as f64),
            Function::Substr => self.substr(arguments)?,
            Function::StartsWith => {
                self.text(arguments, 0)?.starts_with(self.text(arguments, 1)?).into()
            }
            Function::Contains => {
                Value::Number(count(self.text(arguments, 0)?, self.text(arguments, 1)?) as f64)
            }
            Function::Split => self.split(arguments)?,
            Function::Format => self.format(arguments)?,
            Function::ToNumber => match first.number() {
                Some(number) => Value::Number(number),
                None => {
                    let text = first.bytes();
                    return Err(SearchError::new(format!(
                        "to_number: cannot convert string '{}'",
                        show(&text)
                    )));
                }
            },
            Function::ToStr => Value::text(first.bytes()),
            Function::Exists | Function::Case | Function::MatchedTerms => {
                unreachable!("handled by Expression::evaluate")
            }
            Function::GeoDistance => geo_distance(arguments)?,
            Function::TimeFmt => {
                let format = arguments.get(1).map(Value::bytes);
                let format = format.as_deref().unwrap_or(b"%Y-%m-%dT%H:%M:%SZ");
                let seconds = first.number().filter(|seconds| (0.0..4e11).contains(seconds));
                let formatted = seconds.and_then(|at| calendar::format(at as i64, &show(format)));
                formatted.map_or(Value::Null, Value::text)
            }
            Function::ParseTime => {
                let text = self.text(arguments, 0)?;
                let format = self.text(arguments, 1)?;
                let seconds = calendar::parse(&show(text), &show(format));
                seconds.map_or(Value::Null, |seconds| Value::Number(seconds as f64))
            }
            Function::Minute => time(|seconds| Some(seconds - seconds % 60)),
            Function::Hour => time(|seconds| Some(seconds - seconds % 3600)),
            Function::Day => time(|seconds| Some(seconds - seconds % 86_400)),
            Function::Month => time(calendar::month_start),
            Function::DayOfWeek => time(calendar::day_of_week),
            Function::DayOfMonth => time(calendar::day_of_month),
            Function::DayOfYear => time(calendar::day_of_year),
            Function::Year => time(calendar::year),
            Function::MonthOfYear => time(calendar::month_of_year),
        })
    }

    /// Returns an argument that must be a string.
    fn text(self, arguments: &[Value], index: usize) -> Result<&[u8], SearchError> {
        match &arguments[index] {
            Value::Text(text) => Ok(text),
            _ => Err(SearchError::new(format!(
                "Invalid type for argument {index} in function '{}': it has to be a string",
                self.row().0
            ))),
        }
    }

    /// Returns a substring. A negative start counts from the end; a negative length omits that many
    /// trailing bytes.
    fn substr(self, arguments: &[Value]) -> Result<Value, SearchError> {
        let text = self.text(arguments, 0)?;
        let int_arg = |index: usize| match arguments[index].number() {
            Some(value) => Ok(value as i64),
            None => Err(SearchError::new("Invalid arguments for function 'substr'")),
        };
        let start = int_arg(1)?;
        let len = int_arg(2)?;
        let text_len = text.len() as i64;
        let start = if start < 0 { (text_len + start).max(0) } else { start.min(text_len) };
        let end = if len < 0 { text_len + len } else { start.saturating_add(len).min(text_len) };
        let [start, end] = [start, end.max(start)].map(|at| floor_boundary(text, at as usize));
        Ok(Value::text(&text[start..end]))
    }

    /// Splits at the separators and trims the `strip` characters from each part.
    fn split(self, arguments: &[Value]) -> Result<Value, SearchError> {
        let text = self.text(arguments, 0)?;
        let [mut separators, mut strip] = [&b","[..], b" "];
        if arguments.len() > 1 {
            separators = self.text(arguments, 1)?;
        }
        if arguments.len() > 2 {
            strip = self.text(arguments, 2)?;
        }
        let [separators, strip] =
            [separators, strip].map(|set| BTreeSet::from_iter(characters(set)));
        let mut parts = Vec::new();
        let mut content = None;
        let mut at = 0;
        // The empty slice ends the last part.
        for ch in characters(text).chain([&[][..]]) {
            if ch.is_empty() || separators.contains(ch) {
                parts.extend(content.take().map(|(start, end)| Value::text(&text[start..end])));
            } else if !strip.contains(ch) {
                content.get_or_insert((at, at)).1 = at + ch.len();
            }
            at += ch.len();
            if parts.len() > PARTS_MAX {
                return Err(SearchError::new("split: the string has too many parts"));
            }
        }
        Ok(Value::List(Arc::from(parts)))
    }

    /// `%s` expands to the next argument, `%%` to a percent sign.
    fn format(self, arguments: &[Value]) -> Result<Value, SearchError> {
        let mut out = Vec::new();
        let mut values = arguments[1..].iter();
        let mut format = self.text(arguments, 0)?.iter();
        while let Some(&byte) = format.next() {
            if byte != b'%' {
                out.push(byte);
                continue;
            }
            match format.next() {
                Some(b'%') => out.push(b'%'),
                Some(b's') => {
                    let value = values.next();
                    let value = value.ok_or(SearchError::new("Not enough arguments for format"))?;
                    let value = value.bytes();
                    if out.len() + value.len() > TEXT_BYTES_MAX {
                        return Err(SearchError::new("format: the result would be too long"));
                    }
                    out.extend_from_slice(&value);
                }
                _ => return Err(SearchError::new("Unknown format specifier passed")),
            }
        }
        Ok(Value::Text(Arc::from(out)))
    }
}

fn map_text(value: &Value, change: impl Fn(&str) -> String) -> Value {
    match value {
        Value::Text(text) => Value::text(change(&show(text))),
        _ => Value::Null,
    }
}

/// Distance in metres between two points, each `"longitude,latitude"` or two numbers.
fn geo_distance(arguments: &[Value]) -> Result<Value, SearchError> {
    let invalid = || SearchError::new("Invalid geo string");
    let mut numbers = Vec::with_capacity(4);
    for argument in arguments {
        match argument {
            Value::Number(number) => numbers.push(*number),
            other => {
                for part in other.bytes().split(|byte| matches!(byte, b',' | b' ')) {
                    if !part.is_empty() {
                        numbers.push(Value::text(part).number().ok_or_else(invalid)?);
                    }
                }
            }
        }
    }
    let [from_longitude, from_latitude, to_longitude, to_latitude] = numbers[..] else {
        return Err(invalid());
    };
    let metres = distance((from_longitude, from_latitude), (to_longitude, to_latitude));
    Ok(Value::Number((metres * 100.0).round() / 100.0))
}
