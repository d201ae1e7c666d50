//! Opens the HTTP ports, and starts and stops the thread that serves them.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures_lite::future::or;
use serde_json::json;
use socket2::SockRef;
use thiserror::Error;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::accept::{self, Port};
use super::context::Context;
pub use super::exchange::Interface;
use zoo_runtime::os::net::listener::{self, BindError};
use zoo_runtime::os::process::limits;
use zoo_runtime::os::process::random;
use zoo_runtime::server::inspector::Inspector;

use super::metrics;
use super::options::{AdminPort, Options, Transport};
use super::panics::set_survives_panic;
use super::restorer::Restorer;

/// Maximum number of connections that wait to be accepted on each port.
const BACKLOG: u32 = 1024;

/// The size of each socket buffer; the kernel doubles this value. Without a fixed size, the buffers grow to several
/// megabytes each and count against a container's memory limit.
const SOCKET_BUFFER_BYTES: usize = 64 << 10;

/// The maximum number of threads for blocking or slow work, such as formatting a large response.
const WORKERS_MAX: usize = 4;

/// Why the HTTP interfaces did not start.
#[derive(Debug, Error)]
pub enum StartError {
    /// A port could not be opened.
    #[error("cannot open the {0} port: {1}")]
    Bind(Interface, BindError),
    /// The thread or its runtime could not be started.
    #[error("cannot start the HTTP thread: {0}")]
    Thread(#[from] io::Error),
}

/// The running HTTP interfaces. Dropping this closes their ports and connections.
pub struct HttpServer {
    context: Arc<Context>,
    admin_url: Option<(&'static str, SocketAddr)>,
    metrics_url: Option<(&'static str, SocketAddr)>,
    /// The HTTP thread and its stop signal. Dropping the sender stops the thread.
    running: Option<(thread::JoinHandle<()>, oneshot::Sender<()>)>,
}

impl HttpServer {
    /// Opens the ports and serves requests on them. Until [`HttpServer::attach`] is called, the responses say that the
    /// server is starting. Returns `None` if there is no port to serve.
    ///
    /// # Errors
    /// If the metrics port or a required admin port cannot be opened.
    pub fn start(options: Options) -> Result<Option<Self>, StartError> {
        let sockets = bind(&options)?;
        if sockets.is_empty() {
            return Ok(None);
        }
        let runtime = Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(WORKERS_MAX)
            .thread_keep_alive(Duration::MAX)
            .thread_name("zoo-http-work")
            .on_thread_start(|| set_survives_panic(true))
            .build()?;
        let mut vital = JoinSet::new();
        let (mut admin_url, mut metrics_url) = (None, None);
        let context = Arc::new(Context::new(options));
        for (interface, socket, transport) in sockets {
            let scheme = if matches!(transport, Transport::Secure(_)) { "https" } else { "http" };
            match interface {
                Interface::Admin => admin_url = Some((scheme, socket.local_addr()?)),
                Interface::Metrics => metrics_url = Some((scheme, socket.local_addr()?)),
            }
            // Accepted connections inherit these sizes.
            SockRef::from(&socket).set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
            SockRef::from(&socket).set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
            let _in_runtime = runtime.enter();
            let port = Port { interface, listener: tokio::net::TcpListener::from_std(socket)?, transport };
            vital.spawn_on(accept::run(port, context.clone()), runtime.handle());
        }
        vital.spawn_on(metrics::slide_window(context.clone()), runtime.handle());
        if let Some((_, address)) = admin_url {
            let process = format!("{:x}", random());
            context.admin_port.get_or_init(|| json!({ "address": address, "process": process }));
            vital.spawn_on(super::console::keep_sampling(context.clone()), runtime.handle());
        }
        let (stop, stopped) = oneshot::channel();
        let thread = limits::spawn_thread("zoo-http", None, move || run(runtime, vital, stopped))?;
        Ok(Some(Self { context, admin_url, metrics_url, running: Some((thread, stop)) }))
    }

    /// Connects the HTTP interfaces to a server that has started.
    pub fn attach(&self, inspector: Inspector) {
        self.context.attach(inspector);
    }

    /// Disconnects the interfaces from a server that is restarting. Until the next `attach`, responses report that the
    /// server is starting.
    pub fn detach(&self) {
        self.context.detach();
    }

    /// Enables the `restore` command. Only the first call has an effect.
    pub fn restore_through(&self, restorer: Arc<dyn Restorer>) {
        self.context.commands.restorer.get_or_init(|| restorer);
    }

    /// The scheme (`http` or `https`) and the address of the admin port, if it is open.
    pub const fn admin_url(&self) -> Option<(&'static str, SocketAddr)> {
        self.admin_url
    }

    /// The same for the Prometheus port. HTTPS is preferred if both are open.
    pub const fn metrics_url(&self) -> Option<(&'static str, SocketAddr)> {
        self.metrics_url
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        if let Some((thread, stop)) = self.running.take() {
            drop(stop);
            // Ignore the result: if the thread panicked, the panic hook has already reported it.
            let _ = thread.join();
        }
    }
}

fn bind(options: &Options) -> Result<Vec<(Interface, listener::StdListener, Transport)>, StartError> {
    let mut sockets = Vec::new();
    if let Some(admin) = &options.admin {
        if admin.has_loopback_too {
            // Another server on this machine may have it.
            let local = listener::bind_for_tokio((Ipv4Addr::LOCALHOST, admin.address.port()).into(), BACKLOG);
            sockets.extend(local.ok().map(|socket| (Interface::Admin, socket, admin.transport.clone())));
        }
        match bind_admin_port(admin) {
            Ok(socket) => sockets.push((Interface::Admin, socket, admin.transport.clone())),
            Err(error) if admin.is_required => return Err(StartError::Bind(Interface::Admin, error)),
            Err(error) => tracing::warn!(
                target: "http",
                %error,
                "cannot open the admin port, running without admin commands, health checks and console; \
                 change admin.serverPort or admin.serverAddress, or set admin.enableServer=false"
            ),
        }
    }
    let secure = options.secure_metrics.clone().map(|(address, tls)| (address, Transport::Secure(tls)));
    for (address, transport) in options.metrics.map(|address| (address, Transport::Plain)).into_iter().chain(secure) {
        let socket = listener::bind_for_tokio(address, BACKLOG);
        let socket = socket.map_err(|error| StartError::Bind(Interface::Metrics, error))?;
        sockets.push((Interface::Metrics, socket, transport));
    }
    Ok(sockets)
}

/// Several servers with default settings may share a host. The later ones get a free port, but only on loopback, because no
/// firewall rule expects it.
fn bind_admin_port(admin: &AdminPort) -> Result<listener::StdListener, BindError> {
    let has_loopback = admin.address.ip().is_unspecified() || admin.address.ip().is_loopback();
    match listener::bind_for_tokio(admin.address, BACKLOG) {
        Err(error @ BindError::InUse { .. }) if admin.is_default && has_loopback => {
            tracing::warn!(
                target: "http",
                %error,
                "the default admin port is in use, taking a free port on 127.0.0.1; to choose one, set admin.serverPort"
            );
            listener::bind_for_tokio((Ipv4Addr::LOCALHOST, 0).into(), BACKLOG)
        }
        result => result,
    }
}

/// Runs until `stopped`. `vital` has the tasks without which the ports would stop working.
fn run(runtime: Runtime, mut vital: JoinSet<()>, stopped: oneshot::Receiver<()>) {
    // Lower this thread's priority first, so that the worker threads inherit the low priority.
    limits::lower_priority();
    // Start one worker now, to prevent a later panic. Tokio panics if it has no worker and cannot start one, for
    // example because of a limit on threads or address space. Workers never exit, so starting one is enough.
    drop(runtime.spawn_blocking(|| ()));
    set_survives_panic(true);
    let watch = async {
        while let Some(ended) = vital.join_next().await {
            if let Err(error) = ended {
                set_survives_panic(false);
                panic!("the HTTP interfaces cannot continue: {error}");
            }
        }
        std::future::pending().await
    };
    let _ = runtime.block_on(or(stopped, watch));
    // Do not wait for the workers to finish. One of them may be formatting a large response, which would delay the
    // shutdown.
    runtime.shutdown_background();
}
