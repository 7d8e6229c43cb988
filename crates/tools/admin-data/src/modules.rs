//! The modules of a node that replays a log for a tool.

use anyhow::{Context, anyhow};

#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct ModuleOptions {
    /// A module whose commands the log contains, with its arguments; can be repeated
    #[arg(long, value_name = "PATH")]
    loadmodule: Vec<String>,
}

impl ModuleOptions {
    /// The node's configuration lines. Values need no module, since they are only passed on.
    pub(crate) fn directives(&self) -> anyhow::Result<Vec<Vec<String>>> {
        let fixed = [["module-data", "keep"], ["loadmodule-required", "yes"]];
        let mut directives = Vec::from(fixed.map(|words| Vec::from(words.map(str::to_owned))));
        for line in &self.loadmodule {
            let mut words = slotward_config::split_words(line)
                .map_err(|_| anyhow!("--loadmodule has unbalanced quotes"))?;
            let path = words.first_mut().context("--loadmodule needs a path")?;
            // The node has another working directory.
            *path = std::path::absolute(&path)?.to_string_lossy().into_owned();
            words.insert(0, "loadmodule".to_owned());
            directives.push(words);
        }
        Ok(directives)
    }
}
