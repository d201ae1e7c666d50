//! What the user can ask of a running `zoo-server dev`.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(super) enum Verb {
    /// Crash members, with SIGKILL.
    Kill,
    /// Stop members cleanly, with SIGTERM.
    Stop,
    /// Start members; by default, all that are down.
    Start,
    /// Stop members cleanly, and start them again.
    Restart,
    /// Show each member's role, addresses and process id.
    List,
    /// Wait until the ensemble has started, and print its variables for a shell.
    Env,
    /// End the ensemble, like Ctrl-C.
    Quit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Target {
    Member(u16),
    Leader,
    All,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Action {
    pub(super) verb: Verb,
    pub(super) targets: Vec<Target>,
}

/// The result of an action, in both forms of the output.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) text: String,
    pub(super) json: Value,
}

impl Action {
    pub(super) fn new(verb: Verb, words: &[impl AsRef<str>]) -> Result<Self, String> {
        let parse = |word: &str| match word {
            "leader" => Ok(Target::Leader),
            "all" => Ok(Target::All),
            _ => word.parse().map(Target::Member).map_err(|_| format!("\"{word}\" is not an id, `leader` or `all`")),
        };
        let targets = match (verb, words) {
            (Verb::Kill | Verb::Stop | Verb::Restart, []) => Err("name a member: an id, `leader` or `all`".to_owned()),
            (Verb::List | Verb::Env | Verb::Quit, [_, ..]) => Err("this action takes no member".to_owned()),
            (Verb::Start, []) => Ok(vec![Target::All]),
            _ => words.iter().map(|word| parse(word.as_ref())).collect(),
        };
        Ok(Self { verb, targets: targets? })
    }

    /// Parses a typed line. The error for an unknown verb lists the known ones.
    pub(super) fn parse(line: &str) -> Result<Self, String> {
        let mut words = line.split_whitespace();
        let verb = Verb::from_str(words.next().unwrap_or_default(), true).map_err(|_| help())?;
        Self::new(verb, &Vec::from_iter(words))
    }
}

fn help() -> String {
    let verbs = Verb::value_variants().iter().filter_map(Verb::to_possible_value);
    let lines: String =
        verbs.filter_map(|verb| Some(format!("\n  {:9}{}", verb.get_name(), verb.get_help()?))).collect();
    format!("Type an action and its members, as in `kill 2`, `stop leader` or `restart all`:{lines}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_start_has_default_members() {
        let targets = |line| Action::parse(line).map(|action| action.targets);
        assert_eq!(targets(" kill 2 leader\n"), Ok(vec![Target::Member(2), Target::Leader]));
        assert_eq!(targets("start"), Ok(vec![Target::All]));
        for (line, error) in
            [("kill", "name a member"), ("quit 2", "no member"), ("kill -9 2", "\"-9\" is not"), ("help", "SIGKILL")]
        {
            assert!(targets(line).unwrap_err().contains(error), "{line}");
        }
    }
}
