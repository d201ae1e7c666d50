//! Shows how the data and the ACL of a znode differ, as unified diffs.

use std::time::Duration;

use similar::TextDiff;
use zoo_runtime::client::AclList;

use crate::shell::answer::Answer;
use crate::shell::print;

/// After this time, the diff of a large value is still right, but longer than necessary.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(500);

/// The hunks, without a header. Unless both values are UTF-8, each is one line with escapes.
pub(super) fn of_data(old: &[u8], new: &[u8]) -> String {
    match (str::from_utf8(old), str::from_utf8(new)) {
        (Ok(old), Ok(new)) => of_text(old, new),
        _ => of_text(&old.escape_ascii().to_string(), &new.escape_ascii().to_string()),
    }
}

/// Each entry is a line.
pub(super) fn of_acls(old: &AclList<'_>, new: &AclList<'_>) -> String {
    let text = |list: &AclList<'_>| -> String {
        list.iter().map(|it| format!("{}:{}:{}\n", it.id.scheme, it.id.id, print::perms(it.perms))).collect()
    };
    of_text(&text(old), &text(new))
}

fn of_text(old: &str, new: &str) -> String {
    // Most values end without a line break, so that is worth a remark only if it is a difference.
    let has_hint = !old.is_empty() && !new.is_empty() && old.ends_with('\n') != new.ends_with('\n');
    // A bare carriage return ends no line here.
    let [old, new] = [old, new].map(|text| Vec::from_iter(text.split_inclusive('\n')));
    let diff = TextDiff::configure().timeout(SEARCH_TIME_MAX).newline_terminated(true).diff_slices(&old, &new);
    diff.unified_diff().missing_newline_hint(has_hint).to_string()
}

/// Adds a diff below the line of its znode. It is indented, so that no value can pass for such a line.
pub(super) fn add(answer: Answer, diff: &str) -> Answer {
    diff.split_terminator('\n').fold(answer, |answer, line| answer.line(format_args!("    {line}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_difference_shows() {
        assert_eq!(of_data(b"a\nb\nc", b"a\nB\nc"), "@@ -1,3 +1,3 @@\n a\n-b\n+B\n c\n");
        assert_eq!(of_data(b"a\n", b"a"), "@@ -1 +1 @@\n-a\n+a\n\\ No newline at end of file\n");
        assert_eq!(of_data(b"\xff\n", br"\xff"), "@@ -1 +1 @@\n-\\xff\\n\n+\\\\xff\n");
        assert_eq!(of_data(b"", b"a\rb"), "@@ -0,0 +1 @@\n+a\rb\n");
        assert_eq!(of_data(b"", b"a"), "@@ -0,0 +1 @@\n+a\n");
    }
}
