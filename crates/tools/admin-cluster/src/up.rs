//! `slotward cluster up`: starts any missing processes and forms the cluster if necessary.

use std::collections::BTreeMap;
use std::fs;
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use slotward_admin_client::access::Access;
use slotward_admin_client::output::print_line;
use slotward_admin_client::progress::Progress;
use slotward_config::Role;

use super::form::{self, FormationSpec, NodeAddress};
use super::layout::Layout;
use super::process::{Instance, wait_until};
use super::status::{self, SentinelOptions, Source};

/// The options of `up`.
#[derive(Debug, Clone, Args)]
pub struct Up {
    #[command(flatten)]
    layout: Layout,
    /// Timeout in seconds
    #[arg(long, default_value_t = 120)]
    timeout_s: u64,
    /// Extra configuration file line for every data node; may be repeated
    #[arg(long = "node-option", value_name = "'NAME VALUE'")]
    node_options: Vec<String>,
    /// Extra configuration file line for every sentinel; may be repeated
    #[arg(long = "sentinel-option", value_name = "'NAME VALUE'")]
    sentinel_options: Vec<String>,
}

/// Starts the cluster and waits until it is available.
pub fn up(access: &Access, options: &Up) -> anyhow::Result<()> {
    let layout = &options.layout;
    ensure!(
        !access.has_seeds(),
        "`up` starts a local cluster: use --host and --port, not --cluster"
    );
    ensure!(
        !access.uses_tls(),
        "`up` starts nodes without TLS: it generates no certificates. To use your own, see docs/operate/tls.md"
    );
    layout.check()?;
    let deadline = Instant::now() + Duration::from_secs(options.timeout_s);
    fs::create_dir_all(&layout.dir)
        .with_context(|| format!("creating the directory {}", layout.dir.display()))?;
    let _lock = lock(layout)?;

    let sentinels = layout.sentinel_instances();
    let nodes = layout.node_instances();
    let all = [sentinels.as_slice(), nodes.as_slice()].concat();
    check_ports_free(&all)?;

    let progress = Progress::new("Cluster", all.len() + form::STEPS);
    let sentinel_options = sentinel_options(layout, &options.sentinel_options)?;
    let node_options = node_options(layout, &options.node_options)?;
    let options_of = |instance: &Instance| match instance.role {
        Role::Sentinel => &sentinel_options[..],
        Role::Server => &node_options[..],
    };
    let mut children = BTreeMap::new();
    for instance in &all {
        start_if_missing(instance, options_of(instance), &mut children)?;
    }
    for instance in &all {
        progress.waiting(&format!("waiting for {}", instance.name()));
        wait_until_up(access, instance, options_of(instance), &mut children, deadline)?;
        progress.done(&format!("{} is up", instance.name()));
    }
    let count = children.len();
    let source = &SentinelOptions::default()
        .source_or(access, nodes.iter().map(Instance::address).collect());
    let masters = layout.masters.into();
    let addresses: Vec<NodeAddress> = nodes.iter().map(NodeAddress::from).collect();
    FormationSpec { access, nodes: &addresses, source, masters, deadline }.run(&progress)?;
    progress.finish(&match count {
        0 => "The cluster was already running.".to_owned(),
        count if count == all.len() => "The cluster is up.".to_owned(),
        1 => "The cluster is up; 1 missing process was started.".to_owned(),
        count => format!("The cluster is up; {count} missing processes were started."),
    });
    print_result(layout, source)
}

/// Locks the directory: two concurrent runs of `up` would start everything twice.
fn lock(layout: &Layout) -> anyhow::Result<fs::File> {
    let path = layout.dir.join("lock");
    let file = fs::File::create(&path).with_context(|| format!("creating {}", path.display()))?;
    if file.try_lock().is_err() {
        bail!("another `slotward cluster up` is running in {}", layout.dir.display());
    }
    Ok(file)
}

/// Maximum time that a killed process may still hold its port.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

fn check_ports_free(instances: &[Instance]) -> anyhow::Result<()> {
    let mut taken = Vec::new();
    let free = wait_until(Instant::now() + PORT_RELEASE_TIMEOUT, || {
        taken = instances
            .iter()
            .filter(|instance| instance.pid().is_none() && instance.port_is_open())
            .map(|instance| format!("port {} (for {})", instance.port, instance.name()))
            .collect();
        taken.is_empty()
    });
    if !free {
        bail!(
            "taken by something that this cluster did not start: {}. Stop it, or choose other \
             ports with --port and --sentinel-port",
            taken.join(", ")
        );
    }
    Ok(())
}

fn sentinel_options(layout: &Layout, extra_lines: &[String]) -> anyhow::Result<Vec<String>> {
    let mut options = vec!["--peers".to_owned(), layout.sentinel_list()];
    add_config_lines(&mut options, extra_lines)?;
    Ok(options)
}

fn node_options(layout: &Layout, extra_lines: &[String]) -> anyhow::Result<Vec<String>> {
    let mut options: Vec<String> = ["--cluster-enabled", "yes"].map(str::to_owned).into();
    options.extend(["--sentinels".to_owned(), layout.sentinel_list()]);
    options.extend(["--announce-ip".to_owned(), layout.host.clone()]);
    add_config_lines(&mut options, extra_lines)?;
    Ok(options)
}

fn add_config_lines(options: &mut Vec<String>, lines: &[String]) -> anyhow::Result<()> {
    for line in lines {
        let words = slotward_config::split_words(line).with_context(|| format!("in '{line}'"))?;
        let [name, values @ ..] = words.as_slice() else { bail!("an empty option") };
        options.push(format!("--{name}"));
        options.extend_from_slice(values);
    }
    Ok(())
}

/// Child processes started by this run, by port.
type ChildrenByPort = BTreeMap<u16, Child>;

fn start_if_missing(
    instance: &Instance,
    options: &[String],
    children: &mut ChildrenByPort,
) -> anyhow::Result<()> {
    if instance.pid().is_none() && !children.contains_key(&instance.port) {
        // Prepended, so that the user's options override these ports.
        let http =
            instance.free_http_port().map(|port| ["--http-port".to_owned(), port.to_string()]);
        let options =
            [http.as_ref().map_or(&[][..], |words| &words[..]), &instance.proxy_options(), options]
                .concat();
        children.insert(instance.port, instance.start(&options)?);
    }
    Ok(())
}

/// Waits until the instance responds. If it exits, fails with the tail of its log.
fn wait_until_up(
    access: &Access,
    instance: &Instance,
    options: &[String],
    children: &mut ChildrenByPort,
    deadline: Instant,
) -> anyhow::Result<()> {
    let mut exit_status = None;
    let mut outcome = Ok(());
    let responded = wait_until(deadline, || {
        // A process that was running a moment ago may have exited since.
        outcome = start_if_missing(instance, options, children);
        let child = children.get_mut(&instance.port);
        exit_status = child.and_then(|child| child.try_wait().ok().flatten());
        outcome.is_err() || exit_status.is_some() || instance.responds(access.tls())
    });
    outcome?;
    let log = instance.log_path();
    match exit_status {
        Some(status) => {
            bail!("{} exited at startup ({status}):\n{}", instance.name(), instance.log_tail())
        }
        None if responded => Ok(()),
        None => bail!("{} does not answer; its log is {}", instance.name(), log.display()),
    }
}

/// Lists one port option of these instances.
fn ports(instances: &[Instance], option: &str) -> String {
    let ports: Vec<String> = instances
        .iter()
        .filter_map(|instance| Some(instance.port_option(option)?.to_string()))
        .collect();
    if ports.is_empty() { "none".to_owned() } else { ports.join(" ") }
}

fn print_result(layout: &Layout, source: &Source) -> anyhow::Result<()> {
    print_line(&status::table(source)?)?;
    let [node_ports, proxy_ports, read_ports] =
        ["--http-port", "--proxy-port", "--proxy-read-port"]
            .map(|option| ports(&layout.node_instances(), option));
    let sentinel_ports = ports(&layout.sentinel_instances(), "--http-port");
    let host = &layout.host;
    let port = layout.port;
    // The program may not be on the search path, as in a source tree.
    let program = std::env::args_os().next().unwrap_or_else(|| "slotward".into());
    let program = program.to_string_lossy();
    let console = match layout.node_instances().iter().find_map(Instance::http_port) {
        Some(http) => format!("http://{host}:{http}{}", slotward_console::PATH),
        None => format!("{program} console --cluster {host}:{port}"),
    };
    let mut stop = format!("{program} cluster down");
    if layout.dir.as_os_str() != "data" {
        stop += &format!(" --dir {}", slotward_config::quote_word(&layout.dir.to_string_lossy()));
    }
    print_line(&format!(
        "Connect:  redis-cli -c -h {host} -p {port}\n\
         Proxy:    ports {proxy_ports}; read-only {read_ports}\n\
         Check:    redis-cli --cluster check {host}:{port}\n\
         Watch:    {program} status --cluster {host}:{port} --watch\n\
         Console:  {console}\n\
         Metrics:  http://{host}:PORT/metrics; nodes {node_ports}; sentinels {sentinel_ports}\n\
         Stop:     {stop}\n\
         Data and logs are in {}.",
        layout.dir.display()
    ))
}
