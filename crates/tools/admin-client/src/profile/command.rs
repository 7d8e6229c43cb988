//! `slotward profile`.

use anyhow::{Context, ensure};
use clap::Subcommand;
use comfy_table::{Table, presets};

use super::file::ProfilesFile;
use super::{Profile, default_name, merge, url};
use crate::access::Access;
use crate::output::print_line;

/// The subcommands of `profile`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the profiles, without their passwords
    List,
    /// Create or update a profile from the connection options; a URL replaces all its settings
    Set {
        /// The profile's name
        name: String,
        /// The connection options to store.
        #[command(flatten)]
        access: Box<Access>,
    },
    /// Make a profile the default for commands without --cluster
    Use {
        /// The profile's name
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Use no profile by default
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Delete a profile
    Remove {
        /// The profile's name
        name: String,
    },
}

/// Runs a subcommand.
pub fn run(command: &Command) -> anyhow::Result<()> {
    let _lock = (!matches!(command, Command::List)).then(super::file::lock).transpose()?;
    let mut file = ProfilesFile::read()?;
    match command {
        Command::List => return list(&file),
        Command::Set { name, access } => {
            ensure!(!name.is_empty() && !name.contains(char::is_control), "invalid profile name");
            let mut options = access.options();
            for path in options.paths() {
                *path = std::path::absolute(&*path)?.to_string_lossy().into_owned();
            }
            let has_url = options.cluster.iter().any(|entry| entry.contains("://"));
            let existing =
                file.contents.profiles.remove(name).filter(|_| !has_url).unwrap_or_default();
            let mut profile = merge([existing, Profile::default(), options])?;
            profile.pass.take_if(|_| profile.pass_file.is_some());
            profile.validate().with_context(|| format!("profile {name:?}"))?;
            file.contents.profiles.insert(name.clone(), profile);
        }
        Command::Use { name, .. } => {
            name.as_ref().map(|name| file.resolved(name)).transpose()?;
            file.contents.current.clone_from(name);
        }
        Command::Remove { name } => {
            file.get(name)?;
            file.contents.profiles.remove(name);
            file.contents.current.take_if(|current| current == name);
        }
    }
    file.write()?;
    print_line(&format!("Saved {}.", file.path.display()))
}

fn list(file: &ProfilesFile) -> anyhow::Result<()> {
    if file.contents.profiles.is_empty() {
        let advice = "Create one with: slotward profile set NAME --cluster HOST:PORT";
        return print_line(&format!("{} has no profiles.\n{advice}", file.path.display()));
    }
    let mut table = Table::new();
    let current = default_name()?;
    table.load_style(presets::NOTHING);
    table.set_header(["current", "name", "cluster", "user", "tls"]);
    for name in file.contents.profiles.keys() {
        let profile = url::expand(file.resolved(name)?)?;
        table.add_row([
            if current.as_ref() == Some(name) { "*" } else { "" },
            name,
            &profile.cluster.join("\n"),
            profile.user.as_deref().unwrap_or("default"),
            if profile.tls == Some(true) { "yes" } else { "no" },
        ]);
    }
    print_line(&table.to_string())
}
