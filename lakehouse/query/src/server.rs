//! The program: configuration, startup and shutdown. The listener's runtime only moves bytes, keeps time and serves
//! the routes that must always respond; queries run on a second runtime (see `dispatch`).

mod dispatch;
mod renewal;
mod request_body;
mod watchdog;

use std::net::TcpListener as Socket;
use std::process::ExitCode;
use std::sync::Arc;

use axum::Router;
use futures::FutureExt;
use nilas_config::Config;
use nilas_dashboard::{Dashboard, Holder, Page};
use nilas_http::{AdminToken, Failure, Listener, Program, Startup, print};
use nilas_service::tls::LiveCertificates;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{SignalKind, signal};

use self::dispatch::Dispatcher;
use crate::service::Service;

/// Threads that accept connections, encrypt and send. With two, one large result does not delay the rest.
const LISTENER_THREADS: usize = 2;

const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_DETAILS"), ")");
const USAGE: &str = "\
nilas-query: SQL on Iceberg tables, read and written through a Nilas node.

Usage: nilas-query [FILE] [--section.key VALUE]...

It takes the same file, flags and environment variables as nilas-server; nilas-server --help lists
them all. It uses [[catalog]], [[credentials]], [auth], [tls], [log] and the sections below.

      --config FILE      the TOML configuration file; the same as FILE [NILAS_CONFIG]
      --check            check the configuration, TLS files and spill directory, then exit
      --validate         check only the configuration
      --help             print this help
      --reference        print all settings as Markdown
      --version          print the version
";

/// Does what the command line asks.
pub(crate) fn run() -> ExitCode {
    Program::new("nilas-query", VERSION, USAGE, &["query", "search"]).run(start)
}

/// What a process has before it accepts connections.
struct Process {
    startup: Startup,
    service: Arc<Service>,
    certificates: Option<LiveCertificates>,
    workers: Handle,
}

fn start(startup: Startup) -> Result<(), Failure> {
    let config = &startup.config;
    if config.lacks_credentials() {
        tracing::warn!(
            "no [[credentials]] are configured, so only bearer tokens are accepted; the credential \
             that a node generates at its start is not known here"
        );
    }
    let address = config.query.listen;
    // Bound before the user is switched, so that the port may be below 1024.
    let socket = (!startup.check_only).then(|| renewal::listen(address)).transpose();
    let socket = socket.map_err(|it| format!("cannot listen on {address} (query.listen): {it}"))?;
    nilas_config::drop_privileges(config)?;
    let certificates = startup.load_certificates()?;
    let mut listeners = Builder::new_multi_thread();
    let listeners =
        listeners.worker_threads(LISTENER_THREADS).thread_name("listener").enable_all().build()?;
    let workers = dispatch::worker_runtime()?;
    let service = {
        let _entered = workers.enter();
        Arc::new(Service::new(config, listeners.handle().clone())?)
    };
    let Some(socket) = socket else {
        print("ok: the configuration, the TLS files and the spill directory can be used\n");
        return Ok(());
    };
    let watchdog = watchdog::start(workers.handle(), config.server.drain.timeout)?;
    let process = Process { startup, service, certificates, workers: workers.handle().clone() };
    let served = listeners.block_on(serve(process, socket));
    if let Ok(Some(socket)) = served {
        return Err(renewal::execute(Some(socket)));
    }
    drop(watchdog);
    nilas_service::runtime::abandon(listeners);
    // Long enough for abandoned queries to delete their spill files.
    workers.shutdown_timeout(dispatch::GRACE);
    served.map(drop)
}

fn routes(
    service: &Arc<Service>,
    config: &Config,
    workers: Handle,
    admin_token: AdminToken,
) -> Router {
    let dispatcher = Dispatcher::new(workers, config);
    let queries = crate::http::query_routes(service)
        .layer(axum::middleware::from_fn_with_state(Arc::new(dispatcher), dispatch::dispatch));
    let api = crate::http::control_routes(service, admin_token.clone()).merge(queries);
    let (page, keys) = (Dashboard::new(Page::Sql, config), Arc::clone(&service.keys));
    let api = page.with_sign_in(api, move |holder| match holder {
        Holder::AccessKey(access_key) => keys.get(access_key).map(|key| key.secret_key),
        _ => admin_token.borrow().clone(),
    });
    api.merge(page.routes())
}

/// Returns the socket if the process must be renewed.
async fn serve(process: Process, socket: Socket) -> Result<Option<Socket>, Failure> {
    let Process { startup, service, certificates, workers } = process;
    socket.set_nonblocking(true)?;
    let socket = TcpListener::from_std(socket)?;
    let (mut terminate, mut interrupt) =
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let config = startup.config.clone();
    let acceptor = certificates.as_ref().map(LiveCertificates::acceptor);
    let (drain, scheme) = (config.server.drain, if acceptor.is_some() { "https" } else { "http" });
    let admin_token = startup.follow_files(&service.keys, certificates)?;
    service.lakehouse.hints.sign_with(admin_token.clone());
    workers.spawn(crate::search::build_in_background(Arc::clone(&service)));
    tokio::spawn(Arc::clone(&service).watch_memory());
    let routes = routes(&service, &config, workers, admin_token);
    let listener = Listener::new(routes, &config, acceptor);
    print(&format!("listening on {scheme}://{}\n", socket.local_addr()?));
    nilas_service::systemd::notify_systemd("READY=1");
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        nilas_service::systemd::notify_systemd("STOPPING=1");
        tokio::time::sleep(drain.delay).await;
    };
    let listener = Arc::new(listener);
    let is_renewal = tokio::select! {
        () = listener.accept(&socket) => false,
        () = stop => false,
        () = renewal::due(&service) => true,
    };
    let socket = Some(socket.into_std()?).filter(|_| is_renewal);
    let drained = async {
        if is_renewal {
            renewal::await_requests().await;
        }
        listener.drain().await;
    };
    tokio::select! {
        () = drained => {}
        () = tokio::time::sleep(drain.timeout) => {
            tracing::warn!("queries were still running after server.drain_timeout and are aborted");
        }
        // Supervisors repeat SIGTERM, but a second Ctrl-C comes from a person.
        _ = interrupt.recv() => return Err("stopped without waiting for running queries".into()),
    }
    let is_terminated = terminate.recv().now_or_never().is_some();
    Ok(socket.filter(|_| !is_terminated))
}
