//! Enforces the structure within the crates: a module uses only modules of lower layers. Sources of nondeterminism
//! (clocks, files, sockets, randomly seeded maps) and `unsafe` appear only in the modules listed here.

use std::fs;
use std::path::{Path, PathBuf};

/// The folders in `src` that hold a crate with code. The root crate only exports their items.
const CRATES: [&str; 3] = ["core", "runtime", "tools"];

/// Each top-level module and its layer. Keep `src/guide/internals/architecture.md` in sync with this list.
const LAYERS: &[(&str, u8)] = &[
    ("count", 0),
    ("current", 0),
    ("ids", 0),
    ("memory_plan", 0),
    ("outlook", 0),
    ("random", 0),
    ("text", 0),
    ("time", 0),
    ("wire", 1),
    ("tree", 2),
    ("session", 2),
    ("watch", 2),
    ("quorum", 2),
    ("latency", 2),
    ("lineage", 2),
    ("metrics", 3),
    ("storage", 3),
    ("pipeline", 3),
    ("election", 3),
    ("zab", 3),
    ("replica", 4),
    ("os", 4),
    ("tls", 4),
    ("admin", 5),
    ("shard", 5),
    ("client", 5),
    ("datadir", 5),
    ("text_file", 5),
    ("log_level", 5),
    ("monitor", 6),
    ("server", 7),
    ("http", 8),
    ("store", 8),
    ("config", 9),
    ("common", 10),
    ("shell", 11),
    ("bench", 11),
    ("cli", 12),
];

/// Each entry holds a name and the only modules that may use it. These restrictions let the simulator replay the state
/// machines from a seed.
const CONFINED: &[(&str, &[&str])] = &[
    ("glommio::", &["os"]),
    ("io_uring::", &["os"]),
    ("rustix::", &["os"]),
    ("tempfile::", &["os"]),
    ("hyper::", &["http", "store"]),
    ("object_store::", &["store"]),
    ("tokio::net", &["http"]),
    ("std::net::Tcp", &["os", "client", "bench"]),
    ("std::fs", &["os", "datadir", "cli", "shell", "bench", "common", "config"]),
    // `storage` is listed because recovery decodes on several threads. Recovery joins the threads in order, so its
    // result does not depend on their timing.
    ("std::thread", &["os", "client", "datadir", "server", "http", "cli", "shell", "bench", "common", "storage"]),
    ("std::env", &["os", "cli", "shell", "common", "config"]),
    ("Instant::now", &["os", "client", "cli", "shell", "bench", "common"]),
    ("SystemTime", &["os", "client", "bench"]),
    ("HashMap::new", &["os", "monitor", "server", "cli", "common"]),
    ("HashSet::new", &["os", "server", "cli"]),
    ("RandomState", &["os"]),
    ("rand::", &["os"]),
];

/// Modules that may contain `unsafe`. Clippy requires a safety comment on each block.
const UNSAFE: &[&str] = &["os", "tree/map"];

/// The numbered lines of a source file before its unit tests, without comments.
fn product_lines(text: &str) -> Vec<(usize, String)> {
    let mut lines = Vec::new();
    for (number, line) in text.lines().enumerate() {
        if line == "mod tests {" {
            break;
        }
        let code = line.split("//").next().unwrap_or_default();
        if !code.trim().is_empty() {
            lines.push((number + 1, code.to_owned()));
        }
    }
    lines
}

fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("the source folder can be read") {
        let path = entry.expect("an entry of the source folder").path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs")
            && path.file_stem().is_none_or(|stem| stem != "tests" && stem != "build")
        {
            found.push(path);
        }
    }
}

/// Returns a tuple for each source file: its top-level module, its path within its crate, and its text.
fn source_files() -> Vec<(String, String, String)> {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    for name in CRATES {
        sources(&src.join(name), &mut files);
    }
    files.sort();
    files
        .into_iter()
        .map(|path| {
            let file: PathBuf = path.strip_prefix(&src).expect("the file is in src").iter().skip(1).collect();
            let file = file.to_string_lossy().into_owned();
            let module = file.split('/').next().expect("a path has a first part").trim_end_matches(".rs").to_owned();
            (module, file, fs::read_to_string(&path).expect("a source file can be read"))
        })
        .collect()
}

/// The top-level modules that a line names, as in `crate::a::B` or `zoo_core::{a, b::C}`.
fn modules_named(line: &str) -> Vec<&str> {
    let paths = ["crate::", "zoo_core::", "zoo_runtime::"].into_iter().flat_map(|root| line.split(root).skip(1));
    let items =
        paths.flat_map(|path| path.strip_prefix('{').map_or_else(|| vec![path], |list| list.split(',').collect()));
    items
        .filter_map(|item| item.trim().split(|letter: char| !letter.is_alphanumeric() && letter != '_').next())
        .collect()
}

#[test]
fn modules_use_lower_layers_only() {
    assert_eq!(modules_named("zoo_core::a::b(c, d); use crate::{e, f::G};"), ["e", "f", "a"]);
    let layer = |module: &str| LAYERS.iter().find(|(name, _)| *name == module).map(|(_, layer)| *layer);
    let mut violations = Vec::new();
    let mut files_seen = 0;
    for (module, file, text) in source_files() {
        // A crate's folder `tests` holds test targets, which are outside the crate.
        if module == "lib" || module == "tests" {
            continue;
        }
        files_seen += 1;
        let own = layer(&module).unwrap_or_else(|| panic!("{file}: add module {module} to LAYERS"));
        for (number, line) in product_lines(&text) {
            let named = modules_named(&line);
            for (other, other_layer) in LAYERS {
                if *other != module && named.contains(other) && *other_layer >= own {
                    violations
                        .push(format!("{file}:{number}: {module} (layer {own}) uses {other} (layer {other_layer})"));
                }
            }
        }
    }
    assert!(files_seen > 20, "only {files_seen} source files were found");
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

#[test]
fn nondeterminism_stays_in_listed_modules() {
    let mut violations = Vec::new();
    for (module, file, text) in source_files() {
        for (number, line) in product_lines(&text) {
            for (word, modules) in CONFINED {
                // Unit tests may create their folders themselves.
                let is_exempt = *word == "tempfile::" && file.contains("/tests/");
                if line.contains(word) && !is_exempt && !modules.contains(&module.as_str()) {
                    violations.push(format!("{file}:{number}: `{word}` in {module}; it may appear in {modules:?}"));
                }
            }
        }
    }
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

#[test]
fn unsafe_stays_in_listed_modules() {
    let mut violations = Vec::new();
    for (_, file, text) in source_files() {
        for (number, line) in product_lines(&text) {
            let is_code = line.contains("unsafe {") || line.contains("unsafe fn") || line.contains("unsafe impl");
            if is_code && !UNSAFE.iter().any(|place| file.starts_with(place)) {
                violations.push(format!("{file}:{number}: unsafe"));
            }
        }
    }
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

/// Operators filter log messages by target, so each message must name its target explicitly. The default target is the
/// module path, which changes when code moves.
#[test]
fn log_messages_have_a_documented_target() {
    let guide = include_str!("../src/guide/operate/monitoring.md");
    let mut violations = Vec::new();
    for (_, file, text) in source_files() {
        for (at, call) in
            ["error!(", "warn!(", "info!(", "debug!(", "trace!("].iter().flat_map(|call| text.match_indices(call))
        {
            let target =
                text[at + call.len()..].trim_start().strip_prefix("target: \"").and_then(|rest| rest.split('"').next());
            if !target.is_some_and(|target| guide.contains(&format!("\n| `{target}` |"))) {
                violations.push(format!("{file}:{}: target {target:?}", text[..at].lines().count()));
            }
        }
    }
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

/// With `?value`, a log line shows Rust's debug notation, such as `Some(LinkId(2))`.
#[test]
fn log_fields_have_no_debug_notation() {
    let mut violations = Vec::new();
    for (_, file, text) in source_files() {
        for (number, line) in product_lines(&text) {
            let is_field =
                |word: &str| word.strip_prefix('?').is_some_and(|name| name.starts_with(char::is_alphabetic));
            if line.split_whitespace().any(|word| is_field(word) && !word.starts_with("?Sized")) {
                violations.push(format!("{file}:{number}: {}", line.trim()));
            }
        }
    }
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

#[test]
fn files_are_of_readable_length() {
    // If a file exceeds this limit, split it by topic. Comment lines do not count, so that the limit never discourages
    // documentation.
    const LINES_MAX: usize = 900;
    let long: Vec<_> = source_files()
        .into_iter()
        .map(|(_, file, text)| (file, text.lines().filter(|line| !line.trim_start().starts_with("//")).count()))
        .filter(|(_, lines)| *lines > LINES_MAX)
        .collect();
    assert!(long.is_empty(), "files with more than {LINES_MAX} lines, not counting comments: {long:?}");
}
