//! Texts that compress like the large values of real applications. All names are invented.

use std::fmt::Write as _;

use zoo_core::random::Random;

/// The state of one text: a name, and the hosts that occur in it.
pub(super) struct Document {
    text: String,
    random: Random,
    name: String,
    hosts: Vec<String>,
}

/// Appends the records that `write` makes of 0, 1, 2 and so on. The text is cut to `len`, so it need not parse.
pub(super) fn generate(write: fn(&mut Document, usize), len: usize, seed: u64) -> Vec<u8> {
    let mut random = Random::new(seed);
    let name = word(&mut random);
    let hosts = (0..8).map(|number| format!("{}-{number}", word(&mut random))).collect();
    let mut document = Document { text: String::new(), random, name, hosts };
    let mut number = 0;
    while document.text.len() < len {
        write(&mut document, number);
        number += 1;
    }
    document.text.as_bytes()[..len].to_vec()
}

fn word(random: &mut Random) -> String {
    (0..5 + random.index(5)).map(|_| char::from(b"abcdefghiklmnoprstuv"[random.index(20)])).collect()
}

/// Two different numbers below `count`.
fn two_of(random: &mut Random, count: usize) -> [usize; 2] {
    let first = random.index(count);
    [first, (first + 1 + random.index(count - 1)) % count]
}

/// A partition with its brokers.
pub(super) fn partitions(Document { text, random, .. }: &mut Document, number: usize) {
    let [first, second] = two_of(random, 3);
    // The factor shuffles each thousand, as a hash map does.
    let partition = number / 1000 * 1000 + number * 617 % 1000;
    let _ = write!(text, "\"{partition}\":[{},{},{}],", first + 1, second + 1, 4 - first - second);
}

/// A shard with two replicas.
pub(super) fn shards(Document { text, random, name, hosts }: &mut Document, number: usize) {
    let shard = number + 1;
    let _ = write!(
        text,
        "\"shard{shard}\":{{\n  \"range\":\"{:04x}0000-{:04x}ffff\",\n  \"state\":\"active\",\n  \"replicas\":{{",
        random.below(1 << 16),
        random.below(1 << 16)
    );
    for (index, host) in two_of(random, hosts.len()).into_iter().enumerate() {
        let host = &hosts[host];
        let core = 4 * shard + random.index(4);
        let state = ["recovering", "down"].get(random.index(10)).unwrap_or(&"active");
        let end = if index == 0 { ",\n      \"leader\":\"true\"\n    }," } else { "\n    }" };
        let _ = write!(
            text,
            "\n    \"core_node{}\":{{\n      \"core\":\"{name}_shard{shard}_replica_n{core}\",\n      \
             \"node_name\":\"{host}.search.prod:8983_solr\",\n      \"type\":\"NRT\",\n      \"state\":\"{state}\",\n      \
             \"base_url\":\"http://{host}.search.prod:8983/solr\"{end}",
            core + index
        );
    }
    text.push_str("\n  }\n},\n");
}

/// A segment with two servers.
pub(super) fn segments(Document { text, random, name, hosts }: &mut Document, number: usize) {
    let day = format!("2026{:02}{:02}", 1 + number / 112 % 12, 1 + number / 4 % 28);
    let time = format!("{:02}{:02}", random.below(24), random.below(60));
    let mut holders = two_of(random, hosts.len());
    holders.sort_unstable();
    let holder =
        |host: usize| format!("      \"Server_{}.servers.analytics.svc.cluster.local_8098\" : \"ONLINE\"", hosts[host]);
    let holders = holders.map(holder).join(",\n");
    let _ = write!(text, "    \"{name}__{}__{}__{day}T{time}Z\" : {{\n{holders}\n    }},\n", number / 30, number % 30);
}
