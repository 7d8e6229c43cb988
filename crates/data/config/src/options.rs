//! Validated setting types, such as percentiles and shutdown options.

use crate::Kind;
use crate::field::{BadValue, Field, single};

/// Percentiles, as `INFO latencystats` prints them.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Percentiles(pub Vec<f64>);

impl Field for Percentiles {
    fn update(&mut self, _: Kind, words: &[String], _: bool) -> Result<(), BadValue> {
        let mut percentiles = Vec::new();
        for word in words.iter().filter(|word| !word.is_empty()) {
            let percentile: f64 = word.parse().map_err(|_| {
                BadValue::other("Invalid latency-tracking-info-percentiles parameters")
            })?;
            if !(0.0..=100.0).contains(&percentile) {
                return Err(BadValue::other(
                    "latency-tracking-info-percentiles parameters should sit between [0.0,100.0]",
                ));
            }
            percentiles.push(percentile);
        }
        self.0 = percentiles;
        Ok(())
    }

    fn render(&self, _: Kind) -> String {
        self.0.iter().map(f64::to_string).collect::<Vec<_>>().join(" ")
    }
}

/// Shutdown behavior on a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShutdownOptions {
    /// Whether to save. `None` saves if save points are configured.
    pub save: Option<bool>,
    /// Do not wait for replicas.
    pub now: bool,
    /// Exit even if saving fails.
    pub force: bool,
}

impl Field for ShutdownOptions {
    fn update(&mut self, _: Kind, words: &[String], _: bool) -> Result<(), BadValue> {
        let mut options = ShutdownOptions::default();
        let bad = || BadValue::NotAChoice("default, save, nosave, now, force".to_owned());
        if words.is_empty() {
            return Err(bad());
        }
        // The options may arrive as a single string.
        for word in words.iter().flat_map(|word| word.split(' ')) {
            match word.to_ascii_lowercase().as_str() {
                "default" | "safe" | "failover" => {}
                "save" | "nosave" => {
                    let save = word.eq_ignore_ascii_case("save");
                    if options.save.is_some_and(|previous| previous != save) {
                        return Err(BadValue::other(
                            "shutdown options SAVE and NOSAVE can't be used simultaneously",
                        ));
                    }
                    options.save = Some(save);
                }
                "now" => options.now = true,
                "force" => options.force = true,
                _ => return Err(bad()),
            }
        }
        *self = options;
        Ok(())
    }

    fn render(&self, _: Kind) -> String {
        let words = [
            (self.save == Some(true), "save"),
            (self.save == Some(false), "nosave"),
            (self.now, "now"),
            (self.force, "force"),
        ];
        let names: Vec<&str> =
            words.iter().filter(|(is_set, _)| *is_set).map(|(_, word)| *word).collect();
        if names.is_empty() { "default".to_owned() } else { names.join(" ") }
    }
}

/// The per-slot statistics to collect.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SlotStats(Vec<&'static str>);

impl SlotStats {
    /// Whether commands are measured. CPU time and traffic are always collected together.
    pub fn measures_commands(&self) -> bool {
        self.0.iter().any(|word| !matches!(*word, "no" | "mem"))
    }
}

impl Field for SlotStats {
    fn update(&mut self, _: Kind, words: &[String], _: bool) -> Result<(), BadValue> {
        const WORDS: [&str; 5] = ["no", "yes", "cpu", "net", "mem"];
        let find = |word: &str| WORDS.into_iter().find(|known| known.eq_ignore_ascii_case(word));
        let found: Option<_> = words.join(" ").split(' ').map(find).collect();
        self.0 = found.ok_or_else(|| BadValue::NotAChoice(WORDS.join(", ")))?;
        Ok(())
    }

    fn render(&self, _: Kind) -> String {
        self.0.join(" ")
    }
}

/// A number strictly between 0 and 1.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Probability(pub f64);

impl Field for Probability {
    fn update(&mut self, _: Kind, words: &[String], _: bool) -> Result<(), BadValue> {
        let probability = single(words)?
            .parse()
            .ok()
            .filter(|probability| *probability > 0.0 && *probability < 1.0);
        let error = "argument must be a number above 0 and below 1";
        *self = Probability(probability.ok_or_else(|| BadValue::other(error))?);
        Ok(())
    }

    fn render(&self, _: Kind) -> String {
        self.0.to_string()
    }
}

/// The chunk size of a time series.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ChunkBytes(pub u32);

impl Field for ChunkBytes {
    fn update(&mut self, _: Kind, words: &[String], _: bool) -> Result<(), BadValue> {
        let is_valid = |bytes: &u32| (48..=1_048_576).contains(bytes) && bytes.is_multiple_of(8);
        let error = "argument must be a multiple of 8 from 48 to 1048576";
        let bytes = single(words)?.parse().ok().filter(is_valid);
        *self = ChunkBytes(bytes.ok_or_else(|| BadValue::other(error))?);
        Ok(())
    }

    fn render(&self, _: Kind) -> String {
        self.0.to_string()
    }
}

/// A non-negative maximum difference between two values.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Tolerance(pub f64);

impl Field for Tolerance {
    fn update(&mut self, _: Kind, words: &[String], _: bool) -> Result<(), BadValue> {
        let tolerance = single(words)?
            .parse()
            .ok()
            .filter(|tolerance: &f64| tolerance.is_finite() && *tolerance >= 0.0);
        *self = Tolerance(
            tolerance.ok_or_else(|| BadValue::other("argument must be a non-negative number"))?,
        );
        Ok(())
    }

    fn render(&self, _: Kind) -> String {
        self.0.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `line` and returns the rendered value or the error.
    fn set<F: Field + Default>(line: &str) -> Result<String, String> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let mut field = F::default();
        field.update(Kind::Words, &words, true).map_err(|error| error.to_string())?;
        Ok(field.render(Kind::Words))
    }

    #[test]
    fn lists_are_checked_and_printed_as_in_redis() {
        assert_eq!(set::<Percentiles>("0.0 50.0 99.9").unwrap(), "0 50 99.9");
        assert_eq!(set::<Percentiles>("").unwrap(), "");
        assert!(set::<Percentiles>("10 a").unwrap_err().contains("Invalid"));
        assert!(set::<Percentiles>("101").unwrap_err().contains("between"));
        assert_eq!(set::<ShutdownOptions>("force NOW nosave").unwrap(), "nosave now force");
        assert_eq!(set::<Probability>("0.250").unwrap(), "0.25");
        assert!(set::<Probability>("1").unwrap_err().contains("below 1"));
        assert!(set::<Probability>("nan").is_err());
        assert_eq!(set::<ShutdownOptions>("default").unwrap(), "default");
        assert!(set::<ShutdownOptions>("save nosave").unwrap_err().contains("simultaneously"));
        assert!(set::<ShutdownOptions>("").unwrap_err().contains("must be one of"));
    }
}
