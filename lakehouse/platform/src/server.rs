//! The program: startup and shutdown.

use std::net::TcpListener as Socket;
use std::process::ExitCode;
use std::sync::Arc;

use nilas_http::{Failure, Listener, Program, Startup, print};
use nilas_service::systemd::notify_systemd;
use nilas_service::tls::LiveCertificates;
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use crate::maintenance::{self, Maintenance};
use crate::products::{self, Products};
use crate::shared::holds::Holds;
use crate::shared::platform::Platform;

/// The process mostly waits, and each thread costs memory.
const THREADS_MAX: usize = 4;

const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_DETAILS"), ")");
const USAGE: &str = "\
nilas-platform: an Iceberg REST catalog, workers, containers and databases, beside a Nilas node.

Usage: nilas-platform [FILE] [--section.key VALUE]...

It takes the same file, flags and environment variables as nilas-server; nilas-server --help lists
them all. It uses [[catalog]], [[credentials]], [auth], [tls], [log], query.node and [platform].

      --config FILE      the TOML configuration file; the same as FILE [NILAS_CONFIG]
      --check            check the configuration, its credential and the TLS files, then exit
      --validate         check only the configuration
      --help             print this help
      --reference        print all settings as Markdown
      --version          print the version
";

/// Does what the command line asks.
pub(crate) fn run() -> ExitCode {
    Program::new("nilas-platform", VERSION, USAGE, &["platform"]).run(start)
}

fn start(startup: Startup) -> Result<(), Failure> {
    let address = startup.config.platform.listen;
    // Bound before the user is switched, so that the port may be below 1024.
    let socket = (!startup.check_only).then(|| Socket::bind(address)).transpose();
    let socket =
        socket.map_err(|it| format!("cannot listen on {address} (platform.listen): {it}"))?;
    nilas_config::drop_privileges(&startup.config)?;
    let certificates = startup.load_certificates()?;
    let address = socket.as_ref().map_or(Ok(address), Socket::local_addr)?;
    let acceptor = certificates.as_ref().map(LiveCertificates::acceptor);
    let platform = Arc::new(Platform::new(&startup.config, address, acceptor)?);
    let Some(socket) = socket else {
        if let Some(postgres) = &platform.settings.postgres {
            crate::shared::postgres::Database::check(postgres.expose())?;
        }
        print("ok: the configuration, its credential and the TLS files can be used\n");
        return Ok(());
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
    let runtime = Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    let served = runtime.block_on(serve(startup, platform, certificates, socket));
    nilas_service::runtime::abandon(runtime);
    served
}

async fn serve(
    startup: Startup,
    platform: Arc<Platform>,
    certificates: Option<LiveCertificates>,
    socket: Socket,
) -> Result<(), Failure> {
    socket.set_nonblocking(true)?;
    let socket = TcpListener::from_std(socket)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let admin_token = startup.follow_files(&platform.keys, certificates)?;
    platform.lake.mark_new_directory();
    let products = Products::new(&platform, admin_token.clone()).await?;
    let holds = products.as_ref().map(|it| Arc::clone(&it.workers) as Arc<dyn Holds>);
    let maintenance = Maintenance::new(&platform, holds, admin_token.clone());
    let scheduler = tokio::spawn(maintenance::run(Arc::clone(&maintenance)));
    let routes = crate::routes::all(&platform, products.clone(), &maintenance, admin_token);
    let listener = Arc::new(Listener::new(routes, &platform.config, platform.acceptor.clone()));
    print(&format!("listening on {}\n", platform.url()));
    notify_systemd("READY=1");
    let drain = platform.config.server.drain;
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        notify_systemd("STOPPING=1");
        scheduler.abort();
        tokio::time::sleep(drain.delay).await;
        if let Some(products) = &products {
            products.context.services.stop().await;
        }
    };
    let serving = async {
        tokio::select! {
            () = listener.accept(&socket) => {}
            () = stop => {}
        }
        drop(socket);
        if let Some(products) = &products {
            products.context.shutdown.cancel();
        }
        if tokio::time::timeout(drain.timeout, listener.drain()).await.is_err() {
            tracing::warn!(
                "requests were still running after server.drain_timeout and are aborted"
            );
        }
        if let Some(catalog) = &platform.catalog {
            catalog.stop().await;
        }
    };
    // This stays on the main thread, because a managed Postgres ends with the thread that starts it.
    match products.clone() {
        Some(products) => products::run(products, maintenance, serving).await?,
        None => serving.await,
    }
    Ok(())
}
