//! What `help COMMAND` says below the command's syntax.

const TEXTS: &[(&str, &str)] = &[
    ("addWatch", "Sets a watch that stays after its events. See also watch.\n  -m MODE  on the znode, or on its subtree"),
    ("addauth", "Adds an identity to this session, as in: addauth digest USER:PASSWORD"),
    ("close", "Closes the session, which deletes its ephemeral znodes."),
    ("config", "Prints the members of the ensemble.\n  -c  only the version and the client addresses\n  -w  set a watch\n  -s  with the stat"),
    ("connect", "Closes the session, and opens a new one on these servers."),
    (
        "create",
        "Creates a znode. The ACL has the form scheme:id:cdrwa,... and is open to everyone by default.
  -s       append a sequence number to the name
  -e       ephemeral: it ends with this session
  -c       a container: it is deleted after its last child
  -t TIME  it is deleted when it has had no change and no child for this time, such as 5m; a plain number is milliseconds
  -i       an existing znode is no error, and stays as it is; --json says whether it was created
  -p       create the missing parents, which are empty and open to everyone
  -f FILE  take the data from this file in place of the argument; - is standard input",
    ),
    ("delete", "Deletes a znode that has no children.\n  -v VERSION  only if its data has this version"),
    ("deleteall", "Deletes a znode and its descendants. After a failure, it lists the znodes that are left.\n  -b COUNT  with this many znodes per request"),
    ("delquota", "Removes the quota of a znode, or only the limit that the option names. See setquota."),
    (
        "difftree",
        "Compares the data and the ACLs of two subtrees, without their ephemeral znodes and sequence counters. Null data equals
empty data, and ACLs that a file does not record are not compared. Each subtree is one of:
  /PATH               on the servers of this session
  HOST:PORT,.../PATH  on other servers, with the shell's options for TLS and login
  file:NAME           a file from savetree; file:- is standard input
  archive:STORE@WHEN/PATH
                      in an archive. WHEN is a time such as 10m or 2026-12-18T20:00:00Z, a zxid such as 0x1f, or newest
It prints - for a znode that only the first has, + for one that only the second has, and ~ for one that differs.
Below that comes a unified diff of its data and its ACL.
The exit code is 0 if they are equal, 1 if they differ, and 2 after an error.
  --no-acl      compare only the data
  --brief       print no values
  --timeline N  the timeline of the archive, if several cover the time",
    ),
    (
        "du",
        "Prints the bytes of data and the number of znodes of each child's subtree, and then the total. The subtree that takes
the most memory comes last. As in the server's memory quota, that is the data, the paths, and 160 bytes for each znode.
  -m        print that memory in place of the bytes of data
  -depth N  list the subtrees down to this level below the path [1]",
    ),
    ("exit", "Closes the session, and ends the shell."),
    (
        "find",
        "Prints the paths in a subtree that meet all conditions, level by level.
  -name PATTERN  the name matches; * stands for any text, and ? for one character
  -data TEXT     the data contains this text
  -type e|p      the znode is ephemeral, or persistent
  -mtime AGE     its data was last set more than this long ago, as in +7d, or less, as in -90m
  -ctime AGE     the same for its creation
  -mindepth N    it is at least this many levels below the path; with 1, the path itself is left out
  -depth N       it is at most this many levels below the path
  -delete        delete them instead, children first. It keeps a znode that has changed since it was read, or that
                 has a child that stays. It keeps ephemeral znodes unless you give -type e, and /zookeeper.
                 Without Keeper's extensions, as on Apache, it can delete a znode that was just created again",
    ),
    (
        "get",
        "Prints the data of a znode.
  -s     with the stat
  -w     set a watch
  -b     as base64
  -x     as a hex dump
  --raw  only its bytes, without a newline; nothing for null",
    ),
    ("getAcl", "Prints the ACL of a znode.\n  -s  with the stat\n  -R  also of its descendants, each after its path"),
    ("getAllChildrenNumber", "Counts the descendants of a znode."),
    ("getEphemerals", "Lists the ephemeral znodes of this session whose paths begin with this text."),
    ("help", "Lists the commands, or explains one."),
    ("history", "Lists the last commands with their numbers. It hides the arguments that may hold a secret."),
    ("listquota", "Prints the quota of a znode, and its usage."),
    (
        "loadtree",
        "Creates the znodes of a file from savetree at this path; - is standard input. Only --prune deletes any.
It writes nothing if the file has an error, or if a znode exists with other data or another ACL.
  --overwrite     give such znodes the data and the ACL from the file
  --only-missing  leave such znodes as they are, but raise their sequence counters
  --prune         like --overwrite, and then delete the znodes that the file lacks. It spares ephemeral ones, and those that
                  change meanwhile. The exit code is 1 if a persistent one stays. A dry run also shows the values
  --no-acl        ignore the file's ACLs; new znodes are open to everyone
  --dry-run       print the changes, and make none",
    ),
    (
        "lock",
        "Waits for the lock at this path, runs the command, and exits with its code. It waits for every earlier sequential
child, and Curator's InterProcessMutex and kazoo's Lock wait for it.
If no leader confirms the lock for half of the session timeout, the command and its children get SIGTERM, and at two
thirds SIGKILL. They are also killed when the lock is gone, or the shell is killed.
The command's variable ZOO_LOCK_TOKEN has a number that grows with each holder.
The exit code is 125 if the lock has failed or may be lost, and 126 or 127 if the command cannot be run.
  --wait TIME  give up after this time, such as 30s, with the exit code 124",
    ),
    ("ls", "Lists the children of a znode.\n  -s  with the stat\n  -w  set a watch\n  -R  list the whole subtree"),
    ("printwatches", "Shows or hides the events of watches."),
    ("quit", "Closes the session, and ends the shell."),
    (
        "reconfig",
        "Changes the members of the ensemble.
  -add LINES      add or change these members, as in server.4=zk4:2888:3888;2181
  -remove IDS     remove these members
  -members LINES  replace all members
  -file FILE      replace them with the server.N lines of this file
  -v VERSION      only if the configuration has this version
  -s              with the stat",
    ),
    ("redo", "Repeats the command that has this number in the history."),
    (
        "removewatches",
        "Removes this session's watches on a znode: -c on children, -d on data, -p persistent, -r recursive, or -a all.
  -l  also if the server cannot be reached",
    ),
    (
        "savetree",
        "Writes a subtree with its data, ACLs and sequence counters to a JSON file; - is standard output.
It omits ephemeral znodes and /zookeeper. Containers and TTL znodes are saved as persistent ones.
It reads each znode at its own moment, so it is no snapshot of a subtree that changes.
  --overwrite  replace the file if it exists
  --no-acl     omit the ACLs
  --dry-run    read the subtree, and write nothing",
    ),
    (
        "set",
        "Replaces the data of a znode.
  -f FILE     take the data from this file in place of the argument; - is standard input
  -b          the data is base64
  -v VERSION  only if the data has this version
  -s          print the stat",
    ),
    (
        "setAcl",
        "Replaces the ACL of a znode, as in world:anyone:r,auth::cdrwa.
  -R          also of its descendants, children first; after a failure, it lists the znodes that it has left
  -v VERSION  only if the ACL has this version
  -s          print the stat",
    ),
    ("setquota", "Limits a subtree: -n its znodes, or -b its bytes. These only warn. -N and -B refuse writes if enforceQuota is set."),
    ("stat", "Prints the stat of a znode.\n  -w  set a watch"),
    ("sync", "Waits until this server has all writes that the leader has committed."),
    ("version", "Prints the version of the shell."),
    (
        "watch",
        "Prints one line for each change of a znode or of its list of children, until Ctrl-C. The znode need not exist yet.
Changes between the lines Disconnected and Reconnected are reported afterwards. Apache's server omits them.
The server must be 3.6 or newer.
  -R        report the changes of all descendants
  -d        add the data, which is read after the event and may be newer
  -n COUNT  end after this many changes",
    ),
    ("whoami", "Lists the identities of this session."),
];

pub(super) fn text(command: &str) -> Option<&'static str> {
    TEXTS.iter().find(|(name, _)| *name == command).map(|(_, text)| *text)
}

/// What other shells, and earlier versions of zkCli, call a command.
const SYNONYMS: [(&str, &str); 4] = [("cat", "get"), ("mkdir", "create"), ("rm", "delete"), ("rmr", "deleteall")];

/// The command that the user probably meant by an unknown `name`.
pub(super) fn nearest(name: &str) -> Option<&'static str> {
    let distance = |known: &str| strsim::osa_distance(&name.to_lowercase(), &known.to_lowercase());
    let similar = TEXTS.iter().map(|(known, _)| *known).min_by_key(|known| distance(known));
    let synonym = SYNONYMS.iter().find(|(word, _)| *word == name).map(|(_, known)| *known);
    synonym.or_else(|| similar.filter(|known| distance(known) <= 1 + name.len() / 5))
}
