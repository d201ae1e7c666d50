//! Enforces four rules within the modules: functions fit on a screen, no files or folders import each other in a circle, the
//! replica keeps its state in private fields, and only `datadir` rearranges the data directory.
//!
//! The checks read the text as `cargo fmt` lays it out.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The maximum number of lines of a function, from `fn` to the closing brace. There are no exceptions.
const FUNCTION_LINES_MAX: usize = 80;

/// A module's path, as in `["storage", "log"]`.
type Module = Vec<String>;

/// The text of every file of the three crates in `src`, by module. No two crates have a module of the same name.
fn sources() -> BTreeMap<Module, String> {
    fn collect(folder: &Path, module: &[String], found: &mut BTreeMap<Module, String>) {
        for entry in fs::read_dir(folder).expect("the folder can be read") {
            let path = entry.expect("an entry").path();
            let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
            let inner = if name == "mod" { module.to_vec() } else { [module, &[name]].concat() };
            if path.is_dir() {
                collect(&path, &inner, found);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.insert(inner, fs::read_to_string(&path).expect("the file can be read"));
            }
        }
    }
    let mut found = BTreeMap::new();
    for name in ["core", "runtime", "tools"] {
        collect(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(name), &[], &mut found);
    }
    assert!(found.len() > 100, "only {} source files were found", found.len());
    found
}

/// Returns a pair for each function in `text`: the function's first line, and its length in lines.
fn functions(text: &str) -> Vec<(&str, usize)> {
    let lines: Vec<&str> = text.lines().collect();
    let indent = |line: &str| line.len() - line.trim_start().len();
    let is_qualifier =
        |word: &&str| word.starts_with("pub") || word.ends_with(')') || ["const", "async", "unsafe"].contains(word);
    let begins = |line: &str| line.split_whitespace().find(|word| !is_qualifier(word)) == Some("fn");
    let length = |at: usize| {
        let ends = |line: &&str| indent(line) == indent(lines[at]) && line.ends_with(['}', ';']);
        lines[at..].iter().position(ends).expect("a function ends") + 1
    };
    (0..lines.len()).filter(|at| begins(lines[*at])).map(|at| (lines[at].trim(), length(at))).collect()
}

#[test]
fn functions_fit_on_a_screen() {
    let sample = "impl A {\n    pub(in crate::a) const fn one(\n    ) {\n        {}\n    }\n    fn two();\n}";
    assert_eq!(functions(sample), [("pub(in crate::a) const fn one(", 4), ("fn two();", 1)]);
    let mut long = Vec::new();
    for (module, text) in sources() {
        for (line, length) in functions(&text).into_iter().filter(|(_, length)| *length > FUNCTION_LINES_MAX) {
            long.push(format!("{}: {length} lines: {line}", module.join("::")));
        }
    }
    assert!(long.is_empty(), "split these functions:\n{}", long.join("\n"));
}

/// Turns `a::{b, c::{d, e}}` into `a::b`, `a::c::d` and `a::c::e`.
fn expand(tree: &str) -> Vec<String> {
    let Some((prefix, list)) = tree.trim().split_once('{') else { return vec![tree.trim().to_owned()] };
    let mut depth = 0;
    let items = list.strip_suffix('}').unwrap_or(list).split(|letter| {
        depth += i32::from(letter == '{') - i32::from(letter == '}');
        letter == ',' && depth == 0
    });
    items.filter(|item| !item.trim().is_empty()).flat_map(expand).map(|item| format!("{prefix}{item}")).collect()
}

/// The paths that a file imports before its unit tests.
fn imports(text: &str) -> Vec<String> {
    let product = text.split("\nmod tests {").next().unwrap_or_default();
    let starts = ["\nuse ", "\npub use ", "\npub(crate) use ", "\npub(super) use "];
    let trees = starts.into_iter().flat_map(|start| product.split(start).skip(1));
    trees.flat_map(|rest| expand(rest.split(';').next().unwrap_or_default())).collect()
}

/// The paths that a file spells out before its unit tests, as in `super::a::b()`.
fn inline_paths(text: &str) -> Vec<&str> {
    let code = text.lines().take_while(|line| *line != "mod tests {").filter_map(|line| line.split("//").next());
    let words = code.flat_map(|line| line.split(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter)));
    words.filter(|word| (word.starts_with("crate::") || word.starts_with("super::")) && !word.ends_with(':')).collect()
}

/// Finds the file that defines the item that `module` imports as `path`. Follows re-exports. Returns `None` if the item
/// is from another crate.
fn resolve(all: &BTreeMap<Module, Vec<String>>, module: &[String], path: &str) -> Option<Module> {
    let mut found = module.to_vec();
    for (index, name) in path.split(" as ").next()?.split("::").enumerate() {
        let inner = [&found[..], &[name.to_owned()]].concat();
        match name {
            "crate" => found.clear(),
            "super" => drop(found.pop()),
            "self" => {}
            _ if all.contains_key(&inner) => found = inner,
            _ if index == 0 => return None,
            _ => {
                let source = all.get(&found)?.iter().find(|path| path.rsplit([':', ' ']).next() == Some(name));
                return source
                    .filter(|_| name != "*")
                    .map_or_else(|| Some(found.clone()), |path| resolve(all, &found, path));
            }
        }
    }
    Some(found)
}

/// Returns the imports that are part of a circle.
///
/// An import connects the two modules at which the paths part: if `a::b::c` uses `a::d::e`, then `a::b` uses `a::d`.
/// So a folder counts as a whole. Imports between a module and its own submodules do not count.
fn in_circles(sources: &BTreeMap<Module, String>) -> Vec<String> {
    let all: BTreeMap<_, _> = sources.iter().map(|(module, text)| (module.clone(), imports(text))).collect();
    let mut edges: BTreeMap<Module, BTreeMap<Module, String>> = BTreeMap::new();
    for (module, text) in sources {
        let paths = all[module].iter().map(String::as_str).chain(inline_paths(text));
        for used in paths.filter_map(|path| resolve(&all, module, path)) {
            let Some(fork) = module.iter().zip(&used).position(|(own, other)| own != other) else { continue };
            let import = [module.join("::"), used.join("::")];
            edges.entry(module[..=fork].to_vec()).or_default().insert(used[..=fork].to_vec(), import.join(" uses "));
        }
    }
    let reaches = |start: &Module, goal: &Module| {
        let (mut seen, mut next) = (BTreeSet::new(), vec![start]);
        while let Some(module) = next.pop() {
            next.extend(edges.get(module).into_iter().flat_map(BTreeMap::keys).filter(|other| seen.insert(*other)));
        }
        seen.contains(goal)
    };
    let circular = edges.iter().flat_map(|(module, used)| used.iter().filter(move |(used, _)| reaches(used, module)));
    circular.map(|(_, import)| import.clone()).collect()
}

#[test]
fn circles_are_found_between_files_and_between_folders() {
    let circles = |files: &[(&str, &str)]| {
        let parse = |(name, text): &(&str, &str)| (name.split("::").map(str::to_owned).collect(), format!("\n{text}"));
        in_circles(&files.iter().map(parse).collect())
    };
    let files = [("m", "pub use b::B;"), ("m::a", "use super::{B, c::C};"), ("m::b", "use crate::m::a;")];
    assert_eq!(circles(&files), ["m::a uses m::b", "m::b uses m::a"]);

    // No single file is in a circle here.
    let folders =
        |last| [("a", ""), ("a::w", "use crate::b::y::Y;"), ("a::x", ""), ("b", ""), ("b::y", ""), ("b::z", last)];
    for back in ["use crate::a::x::X;", "struct Z(super::super::a::x::X);"] {
        assert_eq!(circles(&folders(back)), ["a::w uses b::y", "b::z uses a::x"]);
    }
    assert!(circles(&folders("use super::{B, y::Y}; // See crate::a::x.")).is_empty());
}

#[test]
fn files_and_folders_do_not_import_each_other_in_a_circle() {
    let is_test = |module: &Module| module.iter().any(|name| name == "tests" || name == "simulation");
    let found = in_circles(&sources().into_iter().filter(|(module, _)| !is_test(module)).collect());
    assert!(found.is_empty(), "move what these modules share into a file below both: {found:#?}");
}

/// The names of the structs in `text` that have a field which is neither private nor part of the public interface.
fn structs_with_shared_fields(text: &str) -> Vec<&str> {
    let shared = text.match_indices("struct ").filter_map(|(at, keyword)| {
        let rest = &text[at + keyword.len()..];
        let before = text[..at].rsplit('\n').next()?.trim();
        let first_line = rest.lines().next().filter(|_| before.is_empty() || before.starts_with("pub"))?;
        let body = if first_line.ends_with(';') { first_line } else { rest.split("\n}").next()? };
        let is_shared = body.contains("pub(") || before != "pub" && body.contains("pub ");
        rest.split([' ', '<', '(', ';']).next().filter(|_| is_shared)
    });
    shared.collect()
}

#[test]
fn replica_state_is_private() {
    let sample =
        "pub struct A {\n    pub a: u8,\n}\nstruct B(pub(super) u8);\npub(crate) struct C {\n    pub c: u8,\n}";
    assert_eq!(structs_with_shared_fields(sample), ["B", "C"]);

    let sources = sources();
    let replica = sources.iter().filter(|(module, _)| module[0] == "replica");
    let found: Vec<_> = replica.flat_map(|(_, text)| structs_with_shared_fields(text)).collect();
    // `Context` is a list of arguments, and owns no state. It bundles borrows, and a role must be able to use several
    // of them at once. Methods would not allow that.
    assert_eq!(found, ["Context"], "make the fields private");
}

/// `os::fs::files` replaces whole files for `cli` and `config`: certificates, saved subtrees, and the lists of members.
#[test]
fn the_command_line_and_the_configuration_neither_rename_nor_sync() {
    const CALLS: [&str; 7] =
        ["rename(", "sync_all(", "sync_data(", "sync_parent(", "NewFile", "create_empty(", "DataDisk::open("];
    let mut found = Vec::new();
    for (module, text) in sources() {
        if ["cli", "shell", "bench", "common", "config"].contains(&module[0].as_str())
            && !module.contains(&"tests".to_owned())
        {
            let (name, product) = (module.join("::"), text.split("\nmod tests {").next().unwrap_or_default());
            let whole_files = ["files::"]
                .into_iter()
                .filter(|_| !["cli::certs", "shell::subtree", "config::dynamic"].contains(&&*name));
            let calls = CALLS.into_iter().chain(whole_files).filter(|call| product.contains(call));
            found.extend(calls.map(|call| format!("{name}: {call}")));
        }
    }
    assert!(found.is_empty(), "move this into `datadir`: {found:#?}");
}
