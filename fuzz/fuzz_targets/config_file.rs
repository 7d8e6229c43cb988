//! Parsing `redis.conf` and YAML files must not panic, and `CONFIG REWRITE` must preserve the settings.
#![no_main]

use libfuzzer_sys::fuzz_target;
use slotward_config::{Config, LoadError, Sources, bytes_of, load, rewrite, text_of};

fn read(name: &str, text: &str, included: &str) -> Result<Config, LoadError> {
    let mut read = |path: &str| {
        let text = if path == name { text } else { included };
        Ok(vec![(path.to_owned(), bytes_of(text))])
    };
    let sources = Sources {
        file: Some(name),
        stdin: None,
        environment: &[],
        directives: &[],
        read: &mut read,
    };
    load(Config::new(), sources)
}

fuzz_target!(|bytes: &[u8]| {
    let text = text_of(bytes);
    let (text, included) = text.split_once('\0').unwrap_or((&text, ""));
    let _yaml = read("a.yaml", text, included);
    if let Ok(config) = read("a.conf", text, included) {
        // Includes keep their position, so they may override rewritten settings.
        if included.is_empty() {
            let again = rewrite(text, &config);
            let reread = read("a.conf", &again, included).expect("it was just written");
            assert_eq!(reread.settings(), config.settings(), "{again}");
        }
    }
});
