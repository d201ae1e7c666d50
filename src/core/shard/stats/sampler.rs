//! Keeps a random sample of the last minute's requests and watch events, for `zoo-server top`.
//!
//! The shard only collects. Another thread groups the samples by client, path or operation, so no grouping has to be chosen
//! in advance. The sampling rate adapts to the load: a quiet server records every request, and a busy one a few hundred per
//! second. A request's chance grows with its size, so that a few large requests are not missed among many small ones.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::random::Random;
use crate::shard::clients::Client;
use crate::shard::limits::name::ClientName;
use crate::time::Instant;
use crate::wire::op::OpCode;
use crate::wire::path;

/// How far the samples reach back.
pub const TRAFFIC_SPAN_MAX: Duration = Duration::from_mins(1);

/// This many bytes weigh as much as one request.
pub const BYTES_PER_REQUEST: usize = 1024;

/// The samples are kept in periods of at least this length. A period has fewer than [`SAMPLES_MAX`] of them.
const PERIOD: Duration = Duration::from_secs(1);
const SAMPLES_MAX: usize = 256;

/// One request or watch event, which stands for `count` like it.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The client's identity, or else its address.
    pub client: ClientName,
    /// The client's address.
    pub address: ClientName,
    /// [`OpCode::NOTIFICATION`] for a watch event.
    pub op: OpCode,
    /// [Abridged](path::abridged). Empty if the request names no valid path.
    pub path: Box<str>,
    /// The size of the request and its response.
    pub bytes: usize,
    /// The reciprocal of the chance that it was kept.
    pub count: f64,
}

/// A shard's samples of the last `span` of time.
#[derive(Debug, Default)]
pub struct Traffic {
    /// The time that the samples cover.
    pub span: Duration,
    /// The samples, in groups.
    pub periods: Vec<Arc<[Sample]>>,
}

pub(crate) struct Sampler {
    /// The weight that passes before the next sample.
    countdown: i64,
    /// The mean of `countdown`. At 1 or less, every request is a sample.
    interval: f64,
    random: Random,
    /// The current period, and when it began.
    samples: Vec<Sample>,
    since: Instant,
    /// The earlier periods, newest first.
    earlier: VecDeque<(Instant, Arc<[Sample]>)>,
}

const fn weight(bytes: usize) -> usize {
    1 + bytes / BYTES_PER_REQUEST
}

impl Sampler {
    pub(crate) fn new(seed: u64, now: Instant) -> Self {
        let random = Random::new(seed);
        Self { countdown: 0, interval: 1.0, random, samples: Vec::new(), since: now, earlier: VecDeque::new() }
    }

    /// Counts `times` requests of this size. If the result is true, the caller must [record](Self::record) one of them.
    #[inline]
    pub(crate) const fn is_due(&mut self, bytes: usize, times: usize) -> bool {
        self.countdown -= (weight(bytes) * times) as i64;
        self.countdown < 0
    }

    #[cold]
    pub(crate) fn record(&mut self, client: &Client, op: OpCode, path: &str, bytes: usize, times: usize) {
        let share = (weight(bytes) * times) as f64 / self.interval;
        let count = times as f64 / if self.interval > 1.0 { -(-share).exp_m1() } else { 1.0 };
        let (address, path) = (client.address.clone(), path::abridged(path).into());
        self.samples.push(Sample { client: client.name.clone(), address, op, path, bytes, count });
        if self.samples.len() >= SAMPLES_MAX {
            self.interval *= 2.0;
            self.samples.retain_mut(|sample| {
                sample.count *= 2.0;
                self.random.one_in(2)
            });
        }
        self.restart_countdown();
    }

    /// The gaps have an exponential distribution, so that no pattern of requests can bias the sample.
    fn restart_countdown(&mut self) {
        let uniform = (self.random.next_u64() >> 11) as f64 / (1_u64 << 53) as f64;
        self.countdown = if self.interval > 1.0 { (-(1.0 - uniform).ln() * self.interval) as i64 } else { 0 };
    }

    /// A random number below `len`.
    pub(crate) fn choose(&mut self, len: usize) -> usize {
        self.random.index(len)
    }

    /// Begins a new period if one is due, at the rate that would have suited the last one.
    pub(crate) fn tick(&mut self, now: Instant) {
        if now.since(self.since) < PERIOD {
            return;
        }
        if self.interval > 1.0 {
            self.interval = (self.interval * self.samples.len() as f64 / (SAMPLES_MAX * 3 / 4) as f64).max(1.0);
            self.restart_countdown();
        }
        self.earlier.push_front((std::mem::replace(&mut self.since, now), std::mem::take(&mut self.samples).into()));
        while self.earlier.pop_back_if(|(since, _)| now.since(*since) > TRAFFIC_SPAN_MAX + PERIOD).is_some() {}
    }

    /// The newest periods that cover at least `span`, or all of them.
    pub(crate) fn traffic(&self, span: Duration, now: Instant) -> Traffic {
        let mut traffic = Traffic { span: now.since(self.since), periods: vec![self.samples.as_slice().into()] };
        for (since, samples) in &self.earlier {
            if traffic.span < span {
                traffic.span = now.since(*since);
                traffic.periods.push(samples.clone());
            }
        }
        traffic
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::clients::Clients;

    #[test]
    fn estimates_are_unbiased_for_any_rate_and_size() {
        let mut clients = Clients::new(usize::MAX, Arc::default());
        let [small, large] = [1, 2].map(|host| clients.of_address([10, 0, 0, host].into(), Instant(0)));
        for (per_second, error_max) in [(10, 0.0), (1000, 0.1), (50_000, 0.1)] {
            let (mut sampler, mut now) = (Sampler::new(7, Instant(0)), Instant(0));
            for _ in 0..70 {
                // A fixed pattern: every tenth request is large.
                for number in 0..per_second {
                    let (client, bytes) = if number % 10 == 9 { (&large, 20_000) } else { (&small, 50) };
                    if sampler.is_due(bytes, 1) {
                        sampler.record(client, OpCode::GET_DATA, "/a", bytes, 1);
                    }
                }
                now = now + PERIOD;
                sampler.tick(now);
            }
            let Traffic { span, periods } = sampler.traffic(Duration::MAX, now);
            assert!(span <= TRAFFIC_SPAN_MAX + PERIOD && periods.iter().all(|period| period.len() < SAMPLES_MAX));
            for (client, share) in [(&small, 0.9), (&large, 0.1)] {
                let own = periods.iter().flat_map(|period| period.iter()).filter(|sample| sample.client == client.name);
                let rate = own.map(|sample| sample.count).sum::<f64>() / span.as_secs_f64();
                assert!((rate / (share * f64::from(per_second)) - 1.0).abs() <= error_max, "{rate} of {per_second}");
            }
        }
    }
}
