//! Tests of the shell's output that need no server. The tests with a server are in `tests/system/clients`.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use clap::{Arg, Args, Command, FromArgMatches};

use super::*;

/// A writer that captures its output for the test to read.
#[derive(Clone, Default)]
struct Text(Arc<Mutex<Vec<u8>>>);

impl Text {
    fn take(&self) -> String {
        String::from_utf8(std::mem::take(&mut self.0.lock().expect("no panic"))).expect("text")
    }
}

impl Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("no panic").extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a shell whose server is unreachable, with its captured standard output and standard error.
fn shell(form: Form) -> (Shell, Text, Text) {
    shell_as(form, true)
}

fn shell_as(form: Form, is_zkcli: bool) -> (Shell, Text, Text) {
    let (out, err) = (Text::default(), Text::default());
    let screen = Arc::new(Screen::new(Box::new(out.clone()), Box::new(err.clone()), form, true, is_zkcli));
    // No ZooKeeper server answers on port 9 of the loopback interface. Usually nothing listens there.
    let mut invocation = parse("shell --server 127.0.0.1:9").expect("good");
    invocation.zkcli = is_zkcli;
    (Shell::start(invocation, screen).expect("a thread"), out, err)
}

fn parse(line: &str) -> Result<ShellArgs, clap::Error> {
    let shell = ShellArgs::augment_args(Command::new("shell"));
    let program = Command::new("zoo-server").arg(Arg::new("level").long("level").global(true)).subcommand(shell);
    let matches = parse_with_zkcli(program, format!("zoo-server {line}").split(' ').map(Into::into))?;
    ShellArgs::from_arg_matches(matches.subcommand_matches("shell").expect("the shell"))
        .map(ShellArgs::take_json_option)
}

#[test]
fn zkclis_spellings_mean_the_ordinary_options() {
    for (zkcli, ordinary) in [
        ("shell -server a:1/b -timeout 500 -r ls /", "shell --server a:1/b --session-timeout 0.5s --read-only ls /"),
        (
            "shell -server=a -timeout=5s -waitforconnection",
            "shell --server a --session-timeout 5s --wait-for-connection",
        ),
        ("shell -Da=b -D c=d=e -client-configuration f", "shell -D a=b -Dc=d=e --client-configuration f"),
        ("--level shell shell --zkcli -q -server a -server shell", "shell --zkcli --quiet --server shell"),
        ("shell ls --json /", "shell --json ls /"),
    ] {
        assert_eq!(parse(zkcli).expect(zkcli), parse(ordinary).expect(ordinary));
    }
    for line in [
        "-server",
        "-timeout",
        "-timeout x",
        "-timeout 0",
        "-sevrer a:1 ls /",
        "-D novalue ls /",
        "--cacert",
        "-server a -server b",
    ] {
        assert!(parse(&format!("shell {line}")).is_err(), "{line}");
    }
}

#[test]
fn options_end_where_the_command_begins() {
    let command = "lock -q /a -- run -server b -timeout 5 --json --help";
    let parsed = parse(&format!("shell -server a {command}")).expect("valid arguments");
    assert_eq!(
        (&*parsed.server(), &*parsed.command.join(" "), parsed.json, parsed.quiet),
        ("a", command, false, false)
    );
}

#[test]
fn only_zkcli_ignores_arguments() {
    let (mut strict, out, err) = shell_as(Form::Text, false);
    let mut rejects = |line: &str, complaint: &str| {
        strict.take_line(line);
        let text = err.take();
        assert!(strict.last != 0 && text.contains(complaint) && !text.contains("hunter2"), "{line}: {text}");
    };
    for name in commands::command_names().filter(|name| *name != "lock") {
        rejects(&format!("{name} /a /b /c /d"), "Unexpected argument");
    }
    for line in ["ls /a /b", "get /a /b", "deleteall /a /b", "create /a -f file acl /b", "quit /b", "redo 0 /b"] {
        rejects(line, "Unexpected argument: /b");
    }
    rejects("addauth digest user hunter2", "Unexpected argument");
    rejects("reconfig -remove 1 -remove 2", "-remove is given twice");
    rejects("get --raw -s /a", "cannot be combined");
    rejects("get /a --server b", "before the command");
    rejects("printwatches yes", "on|off");
    rejects("lock --wait soon /a -- true", "write it with a unit");
    strict.take_line("close");
    assert_eq!(out.take() + &err.take(), "");

    let (mut tolerant, _, err) = shell(Form::Text);
    tolerant.take_line("deleteall /a /b");
    assert!(err.take().starts_with("cannot connect"));
}

#[test]
fn error_messages_match_zkcli() {
    let (mut shell, out, err) = shell(Form::Text);
    for (line, complaint) in [
        ("create", "create [-s] [-e] [-c] [-i] [-p] [-t ttl] path [data|-f file] [acl]\n"),
        ("create a", "Path must start with / character\n"),
        ("create -e -c /x", "-c cannot be combined with -s or -e. Containers cannot be ephemeral or sequential.\n"),
        ("create -t 0 /x", "ttl must be positive and cannot be larger than: 1099511627775\n"),
        ("delete -v x /a", "-v must be followed by a number, not by \"x\"\n"),
        ("get /a/../b", "Invalid path string \"/a/../b\" caused by relative paths not allowed @4\n"),
        ("get -q /a", "Unrecognized option: -q\n"),
        ("set -b /a *", "the data is not base64: Invalid symbol 42, offset 0.\n"),
        ("setquota -n 0 /a", "the num quota must be greater than zero\n"),
        (
            "setquota -n 1 -b 2 /a",
            "The option 'b' was specified but an option from this group has already been selected: 'n'\n",
        ),
        (
            "reconfig -add 1 -members 2",
            "Can't use -file or -members together with -add or -remove (mixing incremental and non-incremental modes is not allowed)\n",
        ),
        ("removewatches /a", "KeeperErrorCode = No such watcher for /a\n"),
        ("redo 99", "Command index out of range\n"),
        ("get /a", "cannot connect to 127.0.0.1:9: connection refused\n"),
    ] {
        shell.take_line(line);
        assert_eq!(err.take(), complaint, "{line}");
        assert_eq!(shell.last, 1, "{line}");
    }
    assert_eq!(out.take(), "");
}

#[test]
fn history_and_redo() {
    let (mut shell, out, err) = shell(Form::Text);
    for line in ["version", "printwatches off", "printwatches", "", "redo 0", "redo 3", "history"] {
        shell.take_line(line);
    }
    let version = format!("ZooKeeper CLI version: zoo-server {}\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(
        out.take(),
        format!(
            "{version}printwatches is off\n{version}{version}0 - version\n1 - printwatches off\n2 - printwatches\n\
             3 - version\n4 - version\n5 - history\n"
        )
    );
    assert_eq!(err.take(), "");
    shell.take_line("quit");
    assert!(shell.is_over);
}

#[test]
fn an_unknown_command_gets_one_line() {
    let (mut shell, _, err) = shell_as(Form::Text, false);
    for (line, hint) in [
        ("craete", "Did you mean create?"),
        ("getacl", "Did you mean getAcl?"),
        ("rmr", "Did you mean deleteall?"),
        ("foo", "`help` lists the commands."),
    ] {
        shell.take_line(line);
        assert_eq!((shell.last, err.take()), (EXIT_UNKNOWN, format!("Command not found {line}. {hint}\n")));
    }
}

#[test]
fn zkcli_answers_an_unknown_command_with_the_list_of_commands() {
    let (mut shell, _, err) = shell(Form::Text);
    shell.take_line("foo");
    assert_eq!(shell.last, EXIT_UNKNOWN);
    let complaint = err.take();
    assert!(complaint.ends_with("\nCommand not found foo\n"), "{complaint}");
    for command in COMMANDS {
        assert!(complaint.contains(&format!("\t{}", command.usage())), "{}", command.name);
    }
    shell.take_line("close");
    assert_eq!(err.take(), "\nWATCHER::\n\nWatchedEvent state:Closed type:None path:null\n", "same message as zkCli");
    shell.take_line("ls /");
    assert_eq!(err.take(), "Not connected\n");
}

#[test]
fn every_command_writes_one_json_object() {
    let (mut shell, out, _) = shell(Form::Json);
    for (line, object) in [
        ("version", json!({ "command": "version", "version": env!("CARGO_PKG_VERSION") })),
        ("printwatches off", json!({ "command": "printwatches", "on": false })),
        (
            "history",
            json!({ "command": "history", "lines": [
            { "number": 0, "line": "version" }, { "number": 1, "line": "printwatches off" }, { "number": 2, "line": "history" },
        ] }),
        ),
        (
            "get /a",
            json!({ "command": "get", "error": {
            "message": "cannot connect to 127.0.0.1:9: connection refused", "code": -4, "name": "CONNECTIONLOSS",
        } }),
        ),
        (
            "nonsense",
            json!({ "command": "nonsense", "error": {
            "message": "Command not found nonsense", "code": null, "name": null,
        } }),
        ),
        ("quit", json!({ "command": "quit" })),
    ] {
        shell.take_line(line);
        assert_eq!(out.take(), format!("{object}\n"), "{line}");
    }
}

#[test]
fn every_command_explains_each_of_its_options() {
    let (mut shell, out, _) = shell(Form::Text);
    for name in commands::command_names() {
        shell.take_line(&format!("{name} --help"));
        let text = out.take();
        shell.take_line(&format!("help {name}"));
        assert_eq!((shell.last, &out.take()), (0, &text), "{name}");
        let (syntax, explanation) = text.split_once("\n\n").expect("two parts");
        let options =
            syntax.split([' ', '[', ']', '|']).filter(|word| word.starts_with('-') && word.len() > 1 && *word != "--");
        for option in options.filter(|_| name != "delquota") {
            assert!(explanation.contains(option), "{name} {option}");
        }
    }
}
