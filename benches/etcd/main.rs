//! Generates the load of `zoo-server bench` for etcd, for `benches/compare/run`. Debian has no such tool for etcd.
//!
//! The options and the fields of the result are a subset of that command's. Any error ends the run with exit code 1.

mod client;

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Barrier, Mutex, OnceLock};
use std::time::Duration;

use clap::{Parser, ValueEnum};
use hdrhistogram::Histogram;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};
use zoo_core::random::Random;

use client::{Client, Result};

/// etcd's default limit for the operations of a transaction.
const TXN_KEYS: u64 = 128;

/// Keeps a transaction below etcd's default limit of 1.5 MiB for a request.
const TXN_VALUE_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Workload {
    /// Creates the keys.
    Prepare,
    Get,
    Set,
    Mix,
    /// One connection writes a key, and waits until all others have the event.
    Watch,
    Lock,
}

#[derive(Parser)]
struct Args {
    workload: Option<Workload>,
    #[arg(long = "server", value_delimiter = ',', default_value = "127.0.0.1:2379")]
    hosts: Vec<String>,
    #[arg(long, alias = "watchers", default_value_t = 32)]
    connections: usize,
    #[arg(long, default_value_t = 1)]
    outstanding: usize,
    #[arg(long, default_value_t = 1)]
    threads: usize,
    #[arg(long)]
    rate: Option<f64>,
    #[arg(long, default_value_t = 10)]
    write_percent: u64,
    #[arg(long, default_value_t = 1000)]
    keys: u64,
    #[arg(long, default_value_t = 100)]
    data: usize,
    #[arg(long, value_parser = humantime::parse_duration, default_value = "10s")]
    duration: Duration,
    #[arg(long, value_parser = humantime::parse_duration, default_value = "2s")]
    warm_up: Duration,
    #[arg(long)]
    json: bool,
    /// Passed by cargo, and ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

/// What all threads share.
struct Run {
    args: Args,
    workload: Workload,
    connected: Barrier,
    /// When all threads had connected.
    start: OnceLock<Instant>,
    /// The number of requests that were begun.
    begun: AtomicU64,
    /// The latencies in nanoseconds, and the operations of each second.
    results: Mutex<(Histogram<u64>, Vec<u64>)>,
}

fn key(number: u64) -> Vec<u8> {
    format!("/bench/k{number:09}").into_bytes()
}

impl Run {
    fn start(&self) -> Instant {
        *self.start.get_or_init(Instant::now)
    }

    fn end(&self) -> Instant {
        self.start() + self.args.warm_up + self.args.duration
    }

    fn value(&self) -> Vec<u8> {
        vec![b'v'; self.args.data]
    }

    fn record(&self, since: Instant) {
        let (now, (latencies, seconds)) = (Instant::now(), &mut *self.results.lock().expect("no thread panics"));
        if let Some(elapsed) = now.checked_duration_since(self.start() + self.args.warm_up).filter(|_| now < self.end())
        {
            latencies.saturating_record((now - since).as_nanos() as u64);
            seconds[elapsed.as_secs() as usize] += 1;
        }
    }

    async fn prepare(&self, client: Client) -> Result<()> {
        let count = (TXN_VALUE_BYTES / self.args.data.max(1) as u64).clamp(1, TXN_KEYS);
        loop {
            let first = self.begun.fetch_add(count, Ordering::Relaxed);
            if first >= self.args.keys {
                return Ok(());
            }
            client.put_all((first..self.args.keys.min(first + count)).map(key), &self.value()).await?;
        }
    }

    async fn read_and_write(&self, client: Client, write_percent: u64) -> Result<()> {
        let mut random = Random::new(self.start().elapsed().as_nanos() as u64);
        while Instant::now() < self.end() {
            let number = self.begun.fetch_add(1, Ordering::Relaxed) as f64;
            let mut since =
                self.args.rate.map_or_else(Instant::now, |rate| self.start() + Duration::from_secs_f64(number / rate));
            if since > Instant::now() {
                // Tokio's timers are up to a millisecond late, which must not count against the server.
                sleep_until(since).await;
                since = Instant::now();
            }
            let key = key(random.below(self.args.keys));
            if random.below(100) < write_percent {
                client.put(key, self.value()).await?
            } else {
                client.get(key).await?
            }
            self.record(since);
        }
        Ok(())
    }

    /// Stops by itself, because a contender that is canceled could keep the lock until its lease ends.
    async fn lock(&self, client: Client) -> Result<()> {
        let lease = client.grant_lease(3600).await?;
        while Instant::now() < self.end() {
            let since = Instant::now();
            let held = client.lock(b"/lock".to_vec(), lease).await?;
            self.record(since);
            client.unlock(held).await?;
        }
        Ok(())
    }

    async fn watch(&self, clients: Vec<Client>) -> Result<()> {
        let (events, mut arrived) = mpsc::unbounded_channel();
        for client in &clients {
            let (mut call, events) = (client.watch(key(0)).await?, events.clone());
            tokio::spawn(async move { while events.send(call.event().await).is_ok() {} });
        }
        let writer = Client::connect(&self.args.hosts[0]).await?;
        while Instant::now() < self.end() {
            let (since, writer, value) = (Instant::now(), writer.clone(), self.value());
            let written = tokio::spawn(async move { writer.put(key(0), value).await });
            for _ in &clients {
                timeout_at(self.end() + Duration::from_secs(60), arrived.recv())
                    .await?
                    .ok_or("no watcher is left")??;
                self.record(since);
            }
            written.await??;
        }
        Ok(())
    }

    async fn connect(&self, thread: usize) -> Result<Vec<Client>> {
        let mut clients = Vec::new();
        for number in (thread..self.args.connections).step_by(self.args.threads) {
            clients.push(Client::connect(&self.args.hosts[number % self.args.hosts.len()]).await?);
        }
        Ok(clients)
    }

    async fn run_thread(self: Arc<Self>, thread: usize) -> Result<()> {
        let clients = self.connect(thread).await;
        self.connected.wait();
        if self.workload == Workload::Watch {
            return self.watch(clients?).await;
        }
        let mut tasks = JoinSet::new();
        for client in clients?.iter().flat_map(|client| vec![client.clone(); self.args.outstanding]) {
            let run = self.clone();
            tasks.spawn(async move {
                match run.workload {
                    Workload::Prepare => run.prepare(client).await,
                    Workload::Lock => run.lock(client).await,
                    Workload::Get => run.read_and_write(client, 0).await,
                    Workload::Set => run.read_and_write(client, 100).await,
                    Workload::Mix | Workload::Watch => run.read_and_write(client, run.args.write_percent).await,
                }
            });
        }
        while let Some(ended) = tasks.join_next().await {
            ended??;
        }
        Ok(())
    }

    fn to_json(&self) -> serde_json::Value {
        let (latencies, seconds) = &*self.results.lock().expect("no thread panics");
        let us = |quantile| latencies.value_at_quantile(quantile) as f64 / 1e3;
        let quantiles = latencies.iter_quantiles(5).map(|step| step.quantile_iterated_to());
        json!({
            "seconds": self.args.duration.as_secs_f64(),
            "operations": latencies.len(),
            "per_second": latencies.len() as f64 / self.args.duration.as_secs_f64(),
            "latency_us": { "p50": us(0.5), "p99": us(0.99), "p999": us(0.999) },
            "percentiles": quantiles.map(|quantile| [100.0 * quantile, us(quantile)]).collect::<Vec<_>>(),
            "timeline": seconds.iter().take(self.args.duration.as_secs() as usize).enumerate().collect::<Vec<_>>(),
        })
    }
}

fn run(mut args: Args, workload: Workload) -> Result<()> {
    args.threads = if workload == Workload::Watch { 1 } else { args.threads.max(1) };
    let latencies = Histogram::new_with_max(Duration::from_secs(3600).as_nanos() as u64, 3)?;
    let results = Mutex::new((latencies, vec![0; args.duration.as_secs() as usize + 1]));
    let (connected, start, begun) = (Barrier::new(args.threads), OnceLock::new(), AtomicU64::new(0));
    let run = Arc::new(Run { args, workload, connected, start, begun, results });
    let spawn = |thread| {
        let run = run.clone();
        std::thread::spawn(move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run.run_thread(thread))
        })
    };
    let threads: Vec<_> = (0..run.args.threads).map(spawn).collect();
    threads.into_iter().try_for_each(|thread| thread.join().expect("no thread panics"))?;
    if run.args.json {
        println!("{}", run.to_json());
    }
    Ok(())
}

fn main() -> ExitCode {
    let args = Args::parse();
    let Some(workload) = args.workload else {
        println!("etcd: nothing to do without a workload; benches/compare/run uses this program");
        return ExitCode::SUCCESS;
    };
    run(args, workload).map_or_else(
        |error| {
            eprintln!("etcd: {error}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}
