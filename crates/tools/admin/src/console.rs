//! `slotward console`: a web UI for monitoring and managing a cluster.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use slotward_admin_client::access::{Access, HEADING};
use slotward_admin_client::client::any_bytes;
use slotward_admin_client::output::print_line;
use slotward_console::{Console, Credentials, Login};
use slotward_types::host_port;

/// Default seeds: the processes that `slotward cluster up` starts.
const DEFAULT_SEEDS: [&str; 2] = ["127.0.0.1:7000", "127.0.0.1:26379"];

/// The options of `console`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Options {
    /// Address to listen on
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9122")]
    listen: String,
    /// Additional host name that browsers may use, such as a proxy's; may be repeated
    #[arg(long = "host-name", value_name = "NAME")]
    host_names: Vec<String>,
    /// Accept remote connections even if the cluster has no password
    #[arg(long)]
    unprotected: bool,
    /// The sentinels' password, if --cluster names sentinels that have one
    #[arg(
        long,
        value_name = "PASSWORD",
        env = "SLOTWARD_SENTINEL_PASS",
        hide_env_values = true,
        value_parser = any_bytes(),
        help_heading = HEADING
    )]
    sentinel_pass: Option<String>,
    /// Serve the web assets from this directory, for development
    #[arg(long, value_name = "DIR", hide = true)]
    page: Option<PathBuf>,
}

/// Serves the console until interrupted.
pub(crate) fn run(access: &Access, options: &Options) -> ExitCode {
    slotward_admin_client::output::exit_code(serve(access, options))
}

/// Returns the login from the options, if they have a password or a client certificate.
fn login(access: &Access) -> Option<Login> {
    match access.credentials() {
        (user, Some(password)) => Some(Login::Password(Credentials {
            user: slotward_config::bytes_of(user.unwrap_or("default")),
            password: slotward_config::bytes_of(password),
        })),
        (_, None) => access.tls().has_certificate().then_some(Login::Certificate),
    }
}

fn serve(access: &Access, options: &Options) -> anyhow::Result<()> {
    let seeds = match access.seeds() {
        [] => DEFAULT_SEEDS.map(str::to_owned).to_vec(),
        configured => configured.to_vec(),
    };
    let password = options.sentinel_pass.as_deref().unwrap_or_default();
    let console = Console::new(slotward_console::Options {
        seeds,
        security: access.security(),
        sentinel_password: slotward_config::bytes_of(password),
        allow_remote: options.unprotected,
        login: login(access),
        assets_dir: options.page.clone(),
        is_embedded: false,
    });
    access.report_tls_mismatch();
    if let Some(Err(error)) = access.seeds().first().map(|seed| access.refuse_proxy_port(seed)) {
        let _ = writeln!(std::io::stderr(), "Warning: only keys can be shown. {error}");
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let bind_result = tokio::net::TcpListener::bind(&options.listen).await;
        let listener = bind_result
            .with_context(|| format!("cannot listen on {} (--listen)", options.listen))?;
        let address = listener.local_addr()?;
        let url = format!("http://{address}{}", slotward_console::PATH);
        print_line(&format!("The console is at {url}"))?;
        if let Some(login_link) = console.login_link() {
            let user = match access.credentials() {
                (user, Some(_)) => user.unwrap_or("default"),
                (_, None) => "the user of --cert",
            };
            print_line(&format!(
                "Anyone with this URL is logged in as {user}:\n{url}{login_link}"
            ))?;
        }
        let host = host_port::host(&options.listen).to_owned();
        let names = [vec![host], options.host_names.clone()].concat();
        console.serve(listener, names).await;
        Ok(())
    })
}
