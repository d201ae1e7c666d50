//! Seeds that have found a bug. Every test run starts with them. The comment after each seed describes the bug or where
//! it was. The prefixes "Checker:" and "Simulator:" mark bugs in the test code, not in the server.
//!
//! A seed always gives the same plan: the same servers, clients and kinds of faults. But the order of events changes
//! whenever a code change makes the servers send different messages. The seed may then no longer trigger its bug, so a
//! seed in this list is no substitute for a regression test.

/// These seeds run with four features of the simulator turned off, because the seeds were found before those features
/// existed. The features are doubles (second handles of a session), logs restored from a backup, growth from one
/// server, and session keys.
const EARLY: &[u64] = &[
    1,       // The queues in which a learner's clients wait.
    10,      // The same.
    33,      // The same.
    3,       // The zxid of a `sync` at the start of an epoch.
    42,      // A learner stepped down between applying and logging.
    43,      // The same.
    49,      // An abandoned connection.
    64,      // Checker: acknowledgements of a server before its disk was lost.
    189,     // Epochs without a transaction.
    260,     // The same.
    282,     // A vote had an older epoch than its ACKEPOCH.
    642,     // The same.
    325,     // Checker: a start found damage after a quorum was healed.
    332,     // A reconfiguration kept a follower from joining an established leader.
    854,     // A held request came too late.
    1250,    // A proposed member had a longer log than the voters that did not know it.
    1319,    // A learner activated an uncommitted configuration.
    2127,    // Checker: a new member received more records than is usual between two snapshots.
    2571,    // The same.
    4128,    // A server whose disk was wiped forgot the epoch that it had accepted.
    10361,   // Checker: a member received a snapshot at the start of an epoch without writes.
    16980,   // There was no disk space for the leader's snapshot.
    17375,   // A single member had accepted a later epoch.
    29054,   // A request came late over a connection that its client had left.
    122282,  // Checker: a reconfiguration needed servers that had just gone down.
    196353,  // A client returned to a learner while its old request waited for disk space at the leader.
    316441,  // Checker: a start failed before it had synced what it had read.
    324954,  // Checker: no snapshot could be written to a disk that stayed full.
    452268,  // One of two remaining members needed a snapshot, and hid its history from a leader that needed its vote.
    754565,  // Each leader in turn waited for a voter with a full disk.
    757670,  // The same.
    823332,  // Checker: a reconfiguration needed servers with full disks.
    875896,  // A member voted because its log seemed to have space.
    1019931, // A member with a full disk returned to the election before the others had finished.
];

/// These seeds were recorded before `Plan::add_rare_faults` was introduced, so they run without the faults that it
/// adds.
const MIDDLE: &[u64] = &[
    10014,  // With a full disk, a server followed in an epoch that was not durable.
    11467,  // A power cut hit a server whose log ended before its snapshot, and it never started again.
    16936,  // A reconfiguration needed a member whose history was not proven.
    17736,  // Checker: a refused request of a second handle.
    32808,  // This and the next four: reconfigurations within a snapshot, and elections among empty members.
    34993,  // See above.
    101098, // See above.
    102539, // See above.
    126545, // See above.
    125269, // A lagging follower answered on the old connection of a session that had moved.
    2114,   // Responses that had waited for the lease were sent after the session had moved.
    2349,   // The same after the session had ended.
    11251,  // The leader dropped a `sync` of a removed member, which then matched later answers wrongly.
    30066,  // A reconfiguration held back the end of a session, and the lease was renewed meanwhile.
    40719,  // Simulator: a server resumed early, but its timers did not.
    6450,   // Only the new members had logged a reconfiguration, and no leader could win against them.
];

/// These seeds run with their ordinary plan, in which no feature or fault is turned off. Add new seeds here.
const LATER: &[u64] = &[
    3065,   // A member exited because its disk was too full for a truncation.
    5428,   // Simulator: the history was shorter than one round trip, so a learner never caught up.
    117860, // Simulator: it wiped one voter while another had a corrupted file, so a quorum lost its data.
    166211, // A member with an older copy of its log kept its newer currentEpoch, and won against a longer log.
    177389, // Simulator: like 5428, after a reconfiguration.
    182592, // Checker: the log was purged before a learner asked for it.
    195039, // The confirmation of one reconfiguration released the response to the next.
    197391, // A new voter had the longest log, and no old voter could safely truncate it.
    246025, // A leader with a full disk could not withdraw the session key, and a voter waited for that forever.
    333282, // Checker: the response to `closeSession` on a connection whose session had moved.
    346783, // The same.
    450553, // Checker: a removed server had accepted a later epoch, and so could not follow the leader.
    489250, // A new voter had logged records after a reconfiguration that the leader lost, and no election succeeded.
    674225, // Checker: two leaders gave the first configuration a version, and the later one was never saved.
    799354, // A member with a higher accepted epoch stayed out, because two leaders had given the same data an id.
];

pub fn seeds() -> impl Iterator<Item = u64> {
    EARLY.iter().chain(MIDDLE).chain(LATER).copied()
}

pub fn is_early(seed: u64) -> bool {
    EARLY.contains(&seed)
}

pub fn has_rare_faults(seed: u64) -> bool {
    !EARLY.contains(&seed) && !MIDDLE.contains(&seed)
}
