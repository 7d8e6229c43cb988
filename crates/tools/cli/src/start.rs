//! Startup of a data node or sentinel: settings from all sources, data directory, PID file.

use std::ffi::OsString;
use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;

use anyhow::{Context, bail};
use slotward_config::Role;
use slotward_config::{
    CommandLine, Config, Settings, Sources, bytes_of, load, parse_command_line, text_of,
};
use slotward_system::PidFile;
use slotward_types::REDIS_VERSION;

use crate::log;

/// Configuration files beyond this size are refused.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Starts a data node or a sentinel with these arguments and runs it until it is stopped.
pub(crate) fn run(role: Role, arguments: &[OsString]) -> ExitCode {
    // A password may be any bytes.
    let arguments: Vec<String> = arguments.iter().map(|word| text_of(word.as_bytes())).collect();
    let result = try_run(role, &arguments);
    log::flush();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The log may go to a file, but the caller watches stderr.
            let _ = writeln!(std::io::stderr(), "{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn try_run(role: Role, arguments: &[String]) -> anyhow::Result<()> {
    if std::env::var_os(slotward_admin::SCRATCH_NODE_VARIABLE).is_some() {
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    }
    let (role, config, file) = match parse_command_line(arguments).map_err(anyhow::Error::msg)? {
        CommandLine::Version => return print_stdout(&version(role)),
        CommandLine::Help => return print_stdout(&help(role)),
        CommandLine::Start { file, stdin, sentinel, directives } => {
            let role = if sentinel { Role::Sentinel } else { role };
            let config = settings(role, file.as_deref(), stdin, &directives)?;
            if stdin && config.settings().daemonize {
                bail!("daemonize cannot be combined with options from the standard input");
            }
            (role, config, file.unwrap_or_default())
        }
    };
    // Before detaching, so that the caller sees the error.
    let config = prepare_directory(role, config)?;
    if config.settings().daemonize {
        return daemonize(role, arguments);
    }
    log::handle_sighup()?;
    // Make the path absolute before the process changes to its data directory.
    let file = fs::canonicalize(&file).map_or(file, |path| path.display().to_string());
    let config = resolve_gateways(config)?;
    let settings = Arc::clone(config.settings());
    log::init(&settings)?;
    // Restrict the config file's permissions: version 0.2 wrote passwords to it without doing so.
    if fs::metadata(&file).is_ok_and(|file| file.is_file())
        && read_file(&file)
            .is_ok_and(|text| slotward_config::was_rewritten_with_secrets(&text_of(&text), &config))
    {
        slotward_system::make_private(Path::new(&file));
    }
    // A data node manages its own PID file.
    let _pid_file = match role {
        Role::Server => None,
        Role::Sentinel => PidFile::write(&settings.pidfile)
            .with_context(|| format!("the pid file {} cannot be written", settings.pidfile))?,
    };
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }
    for name in config.ignored_settings() {
        tracing::warn!("the option '{name}' is accepted and kept, but has no effect");
    }
    tracing::info!(
        "Slotward {} {} starting, PID: {}",
        env!("VERSION_AND_COMMIT"),
        role.name(),
        std::process::id()
    );
    crate::roles::serve(role, config, &file).inspect_err(|error| tracing::error!("{error:#}"))
}

pub(crate) fn print_stdout(text: &str) -> anyhow::Result<()> {
    // A closed pipe (`| head`) is not an error.
    let _ = writeln!(std::io::stdout(), "{text}");
    Ok(())
}

/// The version line, in the format that tools parse: `… v=8.2.3 …`.
fn version(role: Role) -> String {
    format!(
        "Slotward {} v={REDIS_VERSION} slotward_version={} malloc=jemalloc bits={}",
        role.name(),
        env!("CARGO_PKG_VERSION"),
        usize::BITS
    )
}

/// The options that `--help` describes.
fn common_options(role: Role) -> &'static [&'static str] {
    match role {
        Role::Server => &[
            "port",
            "bind",
            "dir",
            "requirepass",
            "maxmemory",
            "maxmemory-policy",
            "save",
            "appendonly",
            "replicaof",
            "cluster-enabled",
            "sentinels",
            "io-threads",
            "http-port",
            "loglevel",
            "logfile",
        ],
        Role::Sentinel => &[
            "bind",
            "dir",
            "peers",
            "requirepass",
            "down-after-ms",
            "http-port",
            "loglevel",
            "logfile",
        ],
    }
}

fn describe_option(name: &str) -> String {
    let setting = slotward_config::find(name).expect("common options are settings");
    let default = match setting.default {
        "" => String::new(),
        value => format!(" [default: {value}]"),
    };
    format!("  --{name}{default}\n      {}\n", setting.doc)
}

fn help(role: Role) -> String {
    let options: String = common_options(role).iter().copied().map(describe_option).collect();
    let name = role.name();
    let (about, examples) = match role {
        Role::Server => (
            "Runs a data node.",
            "  slotward server server.conf --port 7777\n\
             \x20 slotward server --port 7777 --loglevel verbose\n\
             \x20 echo 'port 7777' | slotward server -",
        ),
        Role::Sentinel => (
            "Runs a sentinel. Sentinels store the topology in a Raft group, monitor the masters and\n\
             perform failover. They hold no keys. Run three, each with its own directory. A sentinel\n\
             listens on port 26379, and for gRPC on that port plus 1000. See docs/operate/sentinel.md.",
            "  slotward sentinel sentinel.conf\n\
             \x20 slotward sentinel --dir /data --peers 10.0.0.1:26379 10.0.0.2:26379 10.0.0.3:26379",
        ),
    };
    format!(
        "{about}\n\n\
         Usage: slotward {name} [FILE] [--OPTION VALUE...]... [-]\n\
         \x20      slotward {name} -v | --version\n\
         \x20      slotward {name} -h | --help\n\n\
         FILE has the syntax of redis.conf, or is YAML if its name ends in .yaml or .yml; - reads\n\
         more of it from the standard input. Environment variables SLOTWARD_OPTION come after the\n\
         file, options after both.\n\n\
         Common options:\n{options}\n\
         Every setting is an option. The manual lists them in docs/reference/configuration.md, which\n\
         the packages install under /usr/share/doc/slotward. `CONFIG GET *` shows a node's values.\n\n\
         Examples:\n{examples}"
    )
}

/// Loads the settings from all sources: file, standard input, environment and options.
pub(crate) fn settings(
    role: Role,
    file: Option<&str>,
    stdin: bool,
    directives: &[Vec<String>],
) -> anyhow::Result<Config> {
    let mut stdin_bytes = Vec::new();
    if stdin {
        let standard_input = std::io::stdin().take(FILE_BYTES_MAX);
        std::io::BufReader::new(standard_input)
            .read_to_end(&mut stdin_bytes)
            .context("reading options from the standard input")?;
    }
    let environment: Vec<(String, String)> = std::env::vars_os()
        .map(|(key, value)| (text_of(key.as_bytes()), text_of(value.as_bytes())))
        .collect();
    let sources = Sources {
        file,
        stdin: stdin.then_some(stdin_bytes.as_slice()),
        environment: &environment,
        directives,
        read: &mut read_files,
    };
    Ok(load(role.defaults(), sources)?)
}

/// Reads a file, or all files that match a glob pattern.
fn read_files(path: &str) -> Result<Vec<(String, Vec<u8>)>, String> {
    if !path.contains(['*', '?', '[']) {
        return Ok(vec![(path.to_owned(), read_file(path)?)]);
    }
    let path = Path::new(path);
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    let pattern = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let entries = match fs::read_dir(parent) {
        // As in Redis, a pattern without matches is not an error.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| format!("{}: {error}", parent.display()))?,
    };
    let mut names: Vec<String> = entries
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| slotward_types::glob_match(pattern.as_bytes(), name.as_bytes()))
        .collect();
    names.sort();
    names
        .into_iter()
        .map(|name| parent.join(name).display().to_string())
        .map(|path| read_file(&path).map(|text| (path, text)))
        .collect()
}

fn read_file(path: &str) -> Result<Vec<u8>, String> {
    let with_path = |error: std::io::Error| format!("{path}: {error}");
    let file = fs::File::open(path).map_err(with_path)?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(with_path)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("{path}: longer than {FILE_BYTES_MAX} bytes"));
    }
    Ok(bytes)
}

/// Makes `dir` absolute, and checks that it is writable if anything will be stored there.
fn prepare_directory(role: Role, mut config: Config) -> anyhow::Result<Config> {
    let dir = config.settings().dir.clone();
    let dir_error = || format!("the directory '{dir}' (option 'dir') cannot be used");
    // Creating it would hide a missing volume, and the process would start without its data.
    if !fs::exists(&dir).with_context(dir_error)? {
        bail!(
            "the directory '{dir}' (option 'dir') does not exist. Mount its volume, or for a first \
             start, create it"
        );
    }
    let absolute = fs::canonicalize(&dir).with_context(dir_error)?;
    if role == Role::Sentinel || writes_to_dir(config.settings()) {
        let probe = absolute.join(format!(".writable-{}", std::process::id()));
        fs::write(&probe, b"").and_then(|()| fs::remove_file(&probe)).with_context(dir_error)?;
    }
    let text = absolute.to_str().with_context(|| format!("'{dir}' is not a UTF-8 path"))?;
    config.force_set("dir", text).with_context(dir_error)?;
    Ok(config)
}

/// Whether a data node with these settings writes to its data directory. A pure cache does not.
fn writes_to_dir(settings: &Settings) -> bool {
    !settings.save.is_empty()
        || settings.appendonly
        || settings.cluster_enabled
        || !settings.sentinels.is_empty()
}

/// Substitutes this machine's gateway addresses into `announce-to`.
fn resolve_gateways(mut config: Config) -> anyhow::Result<Config> {
    let rules = &config.settings().announce_to;
    if !rules.needs_gateway() {
        return Ok(config);
    }
    // Without this file, no routes are known.
    let routes = fs::read_to_string("/proc/net/route").unwrap_or_default();
    let rules = rules.with_gateways(&gateways(&routes));
    config.force_set("announce-to", &rules.to_string()).map_err(anyhow::Error::msg)?;
    Ok(config)
}

/// Parses the default gateways from `/proc/net/route`. Each line has interface, destination,
/// gateway, flags, …, with hexadecimal numbers and addresses in native byte order.
fn gateways(routes: &str) -> Vec<IpAddr> {
    let gateway = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let &[_, "00000000", gateway, ..] = words.as_slice() else { return None };
        let bytes = u32::from_str_radix(gateway, 16).ok().filter(|&bytes| bytes != 0)?;
        Some(Ipv4Addr::from(bytes.to_ne_bytes()).into())
    };
    routes.lines().skip(1).filter_map(gateway).collect()
}

/// Daemonises by respawning this program in its own process group, without a terminal.
fn daemonize(role: Role, arguments: &[String]) -> anyhow::Result<()> {
    let program = std::env::current_exe().context("finding this program")?;
    Command::new(program)
        .arg(role.name())
        .args(arguments.iter().map(|word| OsString::from_vec(bytes_of(word))))
        .args(["--daemonize", "no"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .context("starting the detached process")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateways_are_found_in_the_routes() {
        let head = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\n";
        let gateway = u32::from_ne_bytes([172, 30, 0, 1]);
        let routes = format!(
            "{head}eth0\t00000000\t{gateway:08X}\t0003\t0\t0\t0\t00000000\n\
             eth0\t{:08X}\t00000000\t0001\t0\t0\t0\t0000FFFF\n",
            u32::from_ne_bytes([172, 30, 0, 0])
        );
        assert_eq!(gateways(&routes), [IpAddr::from([172, 30, 0, 1])]);
        assert!(gateways(head).is_empty());
        assert!(gateways("nonsense\nx 00000000 zz\n").is_empty());
    }
}
