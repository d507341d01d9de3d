//! The server's program: configuration, probes, the node, signals. It prints to standard output
//! what a person needs to connect, and to standard error what went wrong; the rest is the log's.
//! The main thread's runtime serves the admin port, so that neither shards nor origin share it.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nilas_base::Clock;
use nilas_config::{Config, Inputs, LogLevel, Order};
use nilas_engine::admin::{AdminPort, AdminState, Lifecycle, Phase};
use nilas_engine::cluster;
use nilas_engine::node::Node;
use nilas_engine::reload::{ReloadTargets, Reloader};
use nilas_engine::startup::{self, connect};
use nilas_service::systemd::KeptListeners;
use nilas_shards::{ProbeReport, available_cores};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Signals closer together are one: supervisors send it to the process and to its group.
const SIGNALS_APART_MIN: Duration = Duration::from_millis(200);

/// The exit code after an orderly stop that has left something on the write-back store. Scripts must not erase it then.
const STORE_STILL_NEEDED: u8 = 3;

/// Why the program ends without having served to its end; the text is for standard error.
type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> ExitCode {
    run().unwrap_or_else(|failure| {
        complain(&failure);
        ExitCode::FAILURE
    })
}

/// Does what the command line asks.
fn run() -> Result<ExitCode, Failure> {
    // Before anything can fail, so that a failure closes them.
    let kept = KeptListeners::inherit();
    nilas_origin::use_environment();
    let inputs = inputs();
    match nilas_config::load(&inputs)? {
        Order::Validated { warnings } => {
            warnings.iter().for_each(|warning| print(&format!("warning: {warning}\n")));
            print("ok: the configuration is valid\n");
        }
        Order::Help => print(&nilas_config::help_text()),
        Order::Reference => print(&nilas_config::reference_markdown()),
        Order::Version => print(&format!("nilas-server {}\n", nilas_engine::VERSION)),
        Order::Run { config, check_only: true } => {
            nilas_config::drop_privileges(&config)?;
            if !startup::check(&config, &mut io::stdout().lock())? {
                return Ok(ExitCode::FAILURE);
            }
        }
        Order::Run { config, check_only: false } => return serve(*config, inputs, kept),
    }
    Ok(ExitCode::SUCCESS)
}

fn inputs() -> Inputs {
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    Inputs {
        arguments: std::env::args_os().skip(1).map(text).collect(),
        variables: std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect(),
        cores: available_cores(),
    }
}

fn serve(mut config: Config, inputs: Inputs, kept: KeptListeners) -> Result<ExitCode, Failure> {
    // One for each shard and control thread. glibc's default is eight per core, and each keeps the most that its
    // threads ever held: about 5 MiB of body parts for an arena of the blocking pool.
    let shards = config.server.shard_count;
    nilas_shards::limit_allocator_arenas(shards.saturating_add(startup::control_threads(shards)));
    let log = nilas_config::start_log(&config.log);
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    nilas_config::drop_privileges(&config)?;
    let report = startup::probe(&config, &kept)?;
    for finding in &report.findings {
        tracing::warn!("{finding}");
    }
    if config.lacks_credentials() {
        config.credentials.push(startup::generate_credential()?);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let served = runtime.block_on(live(config, report, kept, inputs, log));
    // An admin connection that is still open is not waited for.
    nilas_service::runtime::abandon(runtime);
    served
}

/// A node's life, from the first signal handler to the last connection.
async fn live(
    config: Config,
    report: ProbeReport,
    kept: KeptListeners,
    inputs: Inputs,
    log: LogLevel,
) -> Result<ExitCode, Failure> {
    let mut signals = Signals::new()?;
    let hangup = signal(SignalKind::hangup())?;
    let lifecycle = Lifecycle::default();
    let state = AdminState::new(&config, lifecycle.clone(), Clock::system())?;
    let admin = AdminPort::bind(config.server.admin).await.map_err(|error| {
        format!("cannot listen on {} (server.admin): {error}", config.server.admin)
    })?;
    let admin_address = admin.address()?;
    let (node, config) = start_with_admin(config, report, kept, admin, Arc::clone(&state)).await?;
    // Only now: the shards, which are started from here, would inherit it.
    nilas_cache::telemetry::give_way_to_shards();
    state.show(&node);
    lifecycle.advance(Phase::Ready);
    print(&welcome(&config, &node, admin_address));
    let (catalogs, rules) = (config.catalogs.clone(), config.tables.rules.clone());
    tokio::spawn(nilas_tables::catalog::log_unmatched(node.catalogs().clone(), catalogs, rules));
    let (started_with, origin) = (config.clone(), Arc::clone(node.origin()));
    node.control().spawn(async move {
        for finding in startup::unknown_read_only(&started_with, &origin).await {
            tracing::warn!("{finding}");
        }
    });
    let targets = ReloadTargets { node: node.live_settings().clone(), admin: state, log };
    tokio::spawn(Reloader::new(inputs, config, targets).follow(hangup));
    let is_signalled = tokio::select! {
        biased;
        () = run_until_drained(&node) => false,
        () = signals.next() => true,
    };
    lifecycle.advance(Phase::Draining);
    nilas_service::systemd::notify_systemd("STOPPING=1");
    let advice =
        node.write_back().map_or("", |_| "; keep the write-back store, which may be needed");
    let may_wait = Arc::new(AtomicBool::new(!is_signalled));
    let is_patient = Arc::clone(&may_wait);
    let stopped = tokio::task::spawn_blocking(move || {
        node.stop_when_released(&|| is_patient.load(Ordering::Relaxed))
    });
    let second = async {
        if !is_signalled {
            signals.next().await;
            may_wait.store(false, Ordering::Relaxed);
        }
        second_signal().await
    };
    tokio::select! {
        is_released = stopped => {
            Ok(if is_released? { ExitCode::SUCCESS } else { STORE_STILL_NEEDED.into() })
        }
        second = second => {
            second?;
            let cause = "stopped by a second signal, without waiting for requests in flight";
            Err(format!("{cause}{advice}").into())
        }
    }
}

/// Reports readiness to systemd. Returns only on a cluster member, once it has been drained.
async fn run_until_drained(node: &Node) {
    let member = node.cluster();
    if let Some(member) = member {
        cluster::ready(member).await;
    }
    nilas_service::systemd::notify_systemd("READY=1");
    match member {
        Some(member) => cluster::drained(member).await,
        None => std::future::pending().await,
    }
    tracing::info!("the drain is complete; stopping");
}

/// A plain admin port answers during the start; with TLS it needs the node's certificate first.
async fn start_with_admin(
    config: Config,
    report: ProbeReport,
    kept: KeptListeners,
    admin: AdminPort,
    state: Arc<AdminState>,
) -> Result<(Node, Config), Failure> {
    if !config.server.admin_uses_tls {
        tokio::spawn(admin.serve(state));
        return start(config, report, kept).await;
    }
    let (node, config) = start(config, report, kept).await?;
    let acceptor = node.live_settings().acceptor().expect("tls.admin needs a certificate");
    tokio::spawn(admin.with_tls(acceptor).serve(state));
    Ok((node, config))
}

async fn start(
    config: Config,
    report: ProbeReport,
    kept: KeptListeners,
) -> Result<(Node, Config), Failure> {
    // The start waits for threads; the admin port answers meanwhile.
    let started = tokio::task::spawn_blocking(move || {
        Node::start(&config, report.ring, &kept).map(|node| (node, config))
    });
    Ok(started.await??)
}

fn welcome(config: &Config, node: &Node, admin_address: std::net::SocketAddr) -> String {
    let url = nilas_config::endpoint_url(node.endpoint(), config.server.tls.is_some());
    let scheme = if config.server.admin_uses_tls { "https" } else { "http" };
    let shards = nilas_base::counted(config.server.shard_count.into(), "shard");
    let mut text = format!(
        "Nilas {} serves S3 on {}\n  {} on {}, origin: {}\n  admin: {scheme}://{admin_address} \
         (/readyz, /metrics)\n",
        env!("CARGO_PKG_VERSION"),
        url,
        shards,
        node.ring(),
        node.origin().describe(),
    );
    let dashboard = nilas_engine::admin::dashboard_url(admin_address, config.server.admin_uses_tls);
    text.push_str(&format!("  dashboard: {dashboard}\n"));
    if let Some((cluster, address)) = node.cluster().zip(node.peer_endpoint()) {
        text.push_str(&format!("  cluster: {} on {address}\n", cluster.settings.name));
    }
    if let Some(cores) = nilas_shards::cpu_quota_cores() {
        text.push_str(&format!("  cores within the CPU quota: {cores}\n"));
    }
    for proxy in node.proxies() {
        text.push_str(&format!("  catalog proxy for {}: {}\n", proxy.catalog, proxy.url()));
    }
    for device in node.devices() {
        text.push_str(&format!("  cache device: {}\n", device.path.display()));
    }
    if let Some(write_back) = &config.write_back {
        text.push_str(&format!("  write-back store: {}\n", write_back.path.display()));
    }
    if let Some(socket) = &config.server.unix_socket {
        text.push_str(&format!("  Unix socket: {}\n", socket.path.display()));
    }
    if let Some(address) = node.nbd_endpoint() {
        let scheme = if config.server.tls.is_some() { "nbds" } else { "nbd" };
        text.push_str(&format!("  block devices: {scheme}://{address}\n"));
    }
    if let (true, [credential]) = (config.lacks_credentials(), &config.credentials[..]) {
        let endpoint = connect::Endpoint {
            url: &url,
            ca_bundle: None,
            access_key: &credential.access_key,
            secret_key: credential.secret_key.expose(),
        };
        text.push_str(&format!(
            "  access key: {}\n  secret key: {}\n  Both are new at every start; configure \
             [[credentials]] to keep them.\n\n{}",
            endpoint.access_key,
            endpoint.secret_key,
            connect::text(endpoint),
        ));
    }
    text
}

/// SIGTERM and SIGINT.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> io::Result<Signals> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

async fn second_signal() -> io::Result<()> {
    tokio::time::sleep(SIGNALS_APART_MIN).await;
    Signals::new()?.next().await;
    Ok(())
}

fn print(text: &str) {
    // A closed standard output is no reason not to serve.
    let _ = io::stdout().write_all(text.as_bytes());
    let _ = io::stdout().flush();
}

fn complain(problem: &impl Display) {
    // Nobody is left to tell where standard error is closed.
    let _ = writeln!(io::stderr(), "nilas-server: {problem}");
}
