//! One thread's measurements: histograms by operation, per-second statistics, errors and wrong answers.

use std::collections::BTreeMap;
use std::sync::mpsc::Sender;

use hdrhistogram::Histogram;
use zoo_core::wire::error_code::ErrorCode;

use super::advice;
use super::connection::Slot;
use super::op::Op;

/// One hour, in nanoseconds. Longer latencies are clamped to this value.
const LATENCY_MAX: u64 = 3_600_000_000_000;

/// The precision with which latencies are recorded, in significant decimal digits.
const DIGITS: u8 = 3;

/// The maximum number of wrong answers that are kept as examples.
const EXAMPLES_MAX: usize = 5;

const SECOND: u64 = 1_000_000_000;

/// The latencies of each operation that has occurred.
pub(super) type ByOperation = BTreeMap<Op, Histogram<u64>>;

/// Creates an empty histogram for latencies in nanoseconds.
pub(super) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_MAX, DIGITS).expect("constant bounds")
}

/// One thread's report for one second.
#[derive(Clone, Debug)]
pub(super) struct Second {
    /// The index of the one-second interval that this report covers, counted from the start of the measurement.
    pub(super) number: u64,
    /// Whether this one-second interval is complete. If not, another report for the same interval may follow.
    pub(super) is_whole: bool,
    pub(super) latencies: Vec<Latencies>,
    /// Errors and wrong answers so far.
    pub(super) errors: u64,
}

/// The latencies of one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Latencies {
    pub(super) op: Op,
    /// Whether it counts toward throughput.
    pub(super) is_headline: bool,
    /// Pairs of a latency and the number of responses that had it.
    pub(super) values: Vec<(u64, u64)>,
}

#[derive(Debug)]
struct OpRecord {
    second: Histogram<u64>,
    total: Histogram<u64>,
}

#[derive(Debug)]
pub(super) struct Recorder {
    /// The start of the measurement window, in nanoseconds since the run began.
    from: u64,
    /// The length of the window so far. It includes the wait for the last responses, so a stall at the end shows.
    pub(super) elapsed: u64,
    /// If the run has several measurement windows: the total duration of the earlier ones, in nanoseconds.
    before: u64,
    /// The operations that count toward throughput.
    headline: &'static [Op],
    ops: [Option<Box<OpRecord>>; Op::ALL.len()],
    second: u64,
    seconds: Option<Sender<Second>>,
    pub(super) faults: Faults,
    /// How long the requests had waited that were due but never sent. That is a lower bound of their latency.
    pub(super) unsent: Option<Histogram<u64>>,
    /// In a fixed-rate run: how late requests were sent, measured from their due time to the socket write.
    pub(super) lateness: Option<Histogram<u64>>,
    pub(super) sent_bytes: u64,
    pub(super) received_bytes: u64,
}

/// Failure counters.
#[derive(Clone, Debug, Default)]
pub(super) struct Faults {
    /// The number of error responses for each error code.
    pub(super) errors: BTreeMap<i32, u64>,
    /// Responses that failed validation.
    pub(super) wrong: u64,
    /// Descriptions of the first failures.
    pub(super) examples: Vec<String>,
    /// Connections that closed unexpectedly.
    pub(super) connections_lost: u64,
    /// The number of failed connection attempts.
    pub(super) connections_refused: u64,
    /// The number of sessions that expired before their client reconnected.
    pub(super) sessions_lost: u64,
    /// The number of requests that were in flight when their connection closed. Their outcome is unknown.
    pub(super) requests_lost: u64,
    /// Requests that timed out.
    pub(super) unanswered: u64,
}

impl Faults {
    pub(super) fn add(&mut self, other: &Self) {
        for (code, count) in &other.errors {
            *self.errors.entry(*code).or_default() += count;
        }
        self.wrong += other.wrong;
        other.examples.iter().for_each(|example| self.example(|| example.clone()));
        self.connections_lost += other.connections_lost;
        self.connections_refused += other.connections_refused;
        self.sessions_lost += other.sessions_lost;
        self.requests_lost += other.requests_lost;
        self.unanswered += other.unanswered;
    }

    fn example(&mut self, words: impl FnOnce() -> String) {
        if self.examples.len() < EXAMPLES_MAX
            && let example = words()
            && !self.examples.contains(&example)
        {
            self.examples.push(example);
        }
    }

    /// Counts the faults that make a run fail.
    pub(super) fn count(&self) -> u64 {
        self.errors.values().sum::<u64>()
            + self.wrong
            + self.connections_lost
            + self.connections_refused
            + self.sessions_lost
            + self.requests_lost
            + self.unanswered
    }

    /// The error counts by error name, for the result table and the JSON output.
    pub(super) fn errors_by_name(&self) -> BTreeMap<String, u64> {
        let mut named = BTreeMap::new();
        for (code, count) in &self.errors {
            let name = ErrorCode(*code).name().map_or_else(|| format!("error {code}"), str::to_owned);
            named.insert(name, *count);
        }
        let own = [
            ("CONNECTIONLOSS", self.requests_lost),
            ("no answer", self.unanswered),
            ("connections lost", self.connections_lost),
            ("connections refused", self.connections_refused),
            ("sessions lost", self.sessions_lost),
        ];
        named.extend(own.iter().filter(|(_, count)| *count > 0).map(|(name, count)| ((*name).to_owned(), *count)));
        named
    }
}

impl Recorder {
    /// Creates a recorder that measures after the time `from`. It sends the results of each completed
    /// second to the channel `seconds`.
    pub(super) fn new(from: u64, headline: &'static [Op], seconds: Option<Sender<Second>>) -> Self {
        Self {
            from,
            elapsed: 0,
            before: 0,
            headline,
            ops: Default::default(),
            second: 0,
            seconds,
            faults: Faults::default(),
            unsent: None,
            lateness: None,
            sent_bytes: 0,
            received_bytes: 0,
        }
    }

    /// Makes this recorder continue a run that is measured in several parts. `measured` is the total duration of the
    /// earlier parts, in nanoseconds.
    #[must_use]
    pub(super) const fn after(mut self, measured: u64) -> Self {
        self.before = measured;
        self.second = measured / SECOND;
        self
    }

    /// Creates a recorder that counts faults but measures no latencies.
    pub(super) fn silent() -> Self {
        Self::new(u64::MAX, &[], None)
    }

    const fn measures(&self, now: u64) -> bool {
        now >= self.from
    }

    /// If a new second has begun by `now`, reports the results of the second that has ended. Call this in every
    /// iteration of the event loop.
    pub(super) fn roll_over(&mut self, now: u64) {
        if now < self.from {
            return;
        }
        self.elapsed = now - self.from;
        let second = (self.elapsed + self.before) / SECOND;
        if second != self.second {
            self.close_second(true);
            self.second = second;
        }
    }

    /// Sets the end of the window, which may have passed a while ago.
    pub(super) const fn end_at(&mut self, end: u64) {
        self.elapsed = end.saturating_sub(self.from);
    }

    /// Records a successful response.
    pub(super) fn answer(&mut self, slot: Slot, now: u64) {
        if self.measures(now) {
            self.op(slot.op).second.saturating_record(now.saturating_sub(slot.since));
        }
    }

    pub(super) fn never_sent(&mut self, waited: u64, requests: u64) {
        self.unsent.get_or_insert_with(histogram).saturating_record_n(waited, requests);
    }

    /// Records the delay between the time for which a request was scheduled and the time when it was sent. Only runs
    /// with a fixed request rate have such a schedule.
    pub(super) fn sent_late(&mut self, late: u64, now: u64) {
        if self.measures(now) {
            self.lateness.get_or_insert_with(histogram).saturating_record(late);
        }
    }

    pub(super) const fn sent(&mut self, bytes: usize, now: u64) {
        if self.measures(now) {
            self.sent_bytes += bytes as u64;
        }
    }

    pub(super) const fn received(&mut self, bytes: usize, now: u64) {
        if self.measures(now) {
            self.received_bytes += bytes as u64;
        }
    }

    pub(super) fn error(&mut self, code: i32) {
        let count = self.faults.errors.entry(code).or_default();
        *count += 1;
        let advice = advice::for_error(ErrorCode(code));
        if *count == 1 && !advice.is_empty() {
            self.faults.example(|| format!("{}{advice}", ErrorCode(code)));
        }
    }

    pub(super) fn wrong(&mut self, op: Op, what: &str) {
        self.faults.wrong += 1;
        self.faults.example(|| format!("{}: {what}", op.name()));
    }

    /// Records a failed connection attempt.
    pub(super) fn refused(&mut self, why: &str) {
        self.faults.connections_refused += 1;
        self.faults.example(|| format!("cannot connect to {why}"));
    }

    /// Records a lost connection that had `requests` in flight.
    pub(super) fn lost(&mut self, why: &str, requests: u64) {
        self.faults.connections_lost += 1;
        self.faults.requests_lost += requests;
        self.faults.example(|| format!("lost connection to {why}"));
    }

    fn op(&mut self, op: Op) -> &mut OpRecord {
        self.ops[op as usize].get_or_insert_with(|| Box::new(OpRecord { second: histogram(), total: histogram() }))
    }

    fn close_second(&mut self, is_whole: bool) {
        let mut latencies = Vec::new();
        for op in Op::ALL {
            let Some(record) = &mut self.ops[op as usize] else {
                continue;
            };
            if record.second.is_empty() {
                continue;
            }
            let values = record.second.iter_recorded().map(|step| (step.value_iterated_to(), step.count_at_value()));
            latencies.push(Latencies { op, is_headline: self.headline.contains(&op), values: values.collect() });
            record.total.add(&record.second).expect("both have the same bounds");
            record.second.reset();
        }
        if let Some(seconds) = &self.seconds {
            let second = Second { number: self.second, is_whole, latencies, errors: self.faults.count() };
            // Ignore the error if the progress display is gone. The totals do not depend on this report.
            let _ = seconds.send(second);
        }
    }

    /// Stops recording and returns the histograms by operation.
    pub(super) fn finish(&mut self) -> ByOperation {
        self.close_second(false);
        self.seconds = None;
        let ops = std::mem::take(&mut self.ops);
        Op::ALL.into_iter().zip(ops).filter_map(|(op, record)| Some((op, record?.total))).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn slot(op: Op, since: u64) -> Slot {
        Slot::new(op, 0, since)
    }

    #[test]
    fn only_answers_after_the_warm_up_count() {
        let (sender, receiver) = mpsc::channel();
        let mut recorder = Recorder::new(10 * SECOND, &[Op::Get], Some(sender));
        for (op, now) in [
            (Op::Get, 9 * SECOND),
            (Op::Get, 10 * SECOND + 500),
            (Op::Set, 10 * SECOND + 600),
            (Op::Get, 11 * SECOND + 500),
        ] {
            recorder.roll_over(now);
            recorder.answer(slot(op, now - 500), now);
        }
        recorder.never_sent(SECOND, 7);
        let ops = recorder.finish();
        assert_eq!((ops[&Op::Get].len(), ops[&Op::Set].len()), (2, 1));
        assert_eq!(recorder.elapsed, SECOND + 500);
        let seconds: Vec<_> = receiver.iter().map(|second| (second.number, second.latencies)).collect();
        let of = |op| Latencies { op, is_headline: op == Op::Get, values: vec![(500, 1)] };
        assert_eq!(seconds, [(0, vec![of(Op::Get), of(Op::Set)]), (1, vec![of(Op::Get)])]);
    }

    #[test]
    fn faults_have_names_and_add_up() {
        let mut recorder = Recorder::silent();
        recorder.error(-110);
        recorder.error(-110);
        recorder.error(-999);
        (0..9).for_each(|_| recorder.wrong(Op::Get, "not its data"));
        let mut faults = recorder.faults.clone();
        faults.add(&recorder.faults);
        faults.requests_lost = 1;
        assert_eq!(faults.count(), 4 + 2 + 18 + 1);
        assert_eq!(faults.examples, ["get: not its data"]);
        let named = faults.errors_by_name();
        assert_eq!(named["NODEEXISTS"], 4);
        assert_eq!(named["error -999"], 2);
        assert_eq!(named["CONNECTIONLOSS"], 1);
    }
}
