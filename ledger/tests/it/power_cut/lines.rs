//! Parser that splits `strace` output into system call entries and exits, and drops unreliable exits.
//!
//! strace cannot inspect a killed thread. As the result of its last call it prints `?`, a nonexistent error, or the
//! number of another thread's call (seen with 6.1), and it may invent a further call. So after the kill, the last call
//! of each thread is treated as unfinished. `trace` interprets the calls.

use std::collections::BTreeSet;

/// The part of a system call on one line. Another thread's lines may come between its entry and its exit.
#[derive(Debug, PartialEq, Eq)]
pub struct Line<'t> {
    pub thread: u32,
    /// Name and arguments: `write(3, "\x00", 1`.
    pub begin: Option<&'t str>,
    /// The rest: `) = 1`.
    pub end: Option<&'t str>,
}

impl Line<'_> {
    /// Without all the bytes of a long write.
    pub fn shown(&self) -> String {
        let begin = self.begin.unwrap_or_default();
        let end = self.end.unwrap_or_default();
        format!("{} {begin:.200} ... {end:.200}", self.thread)
    }
}

/// The lines that describe system calls, in order.
pub fn lines(trace: &str) -> Result<Vec<Line<'_>>, String> {
    let mut lines = Vec::new();
    let mut killed_at = None;
    for text in trace.lines() {
        let unread = || format!("not a line of a trace: {text:.200}");
        let (thread, rest) = text.split_once(' ').ok_or_else(unread)?;
        let thread = thread.parse().map_err(|_| unread())?;
        let rest = rest.trim_start();
        let name = rest.trim_start_matches("<... ");
        let is_made_up = name.starts_with("???") || (killed_at.is_some() && name.starts_with("syscall_"));
        if is_made_up || rest.starts_with("---") || rest.starts_with("+++") {
            continue;
        }
        if rest.starts_with("kill(") && rest.contains("SIGKILL") {
            killed_at.get_or_insert(lines.len());
        }
        lines.push(halves(thread, rest).ok_or_else(unread)?);
    }
    let mut threads = BTreeSet::new();
    for line in lines.iter_mut().skip(killed_at.unwrap_or(usize::MAX)).rev() {
        if threads.insert(line.thread) {
            line.end = None;
        }
    }
    // A process that ends by itself takes its other threads away, too.
    for line in &mut lines {
        line.end = line.end.filter(|end| !end.contains(" = ?"));
    }
    Ok(lines)
}

fn halves(thread: u32, text: &str) -> Option<Line<'_>> {
    let (begin, end) = if text.starts_with("<... ") {
        (None, Some(text.split_once("resumed>")?.1))
    } else if let Some((begin, _)) = text.split_once(" <unfinished ...>") {
        (Some(begin), None)
    } else {
        let (begin, end) = text.split_at(text.rfind(") = ")?);
        (Some(begin), Some(end))
    };
    Some(Line { thread, begin, end })
}

#[test]
fn whatever_is_printed_as_the_answer_to_a_killed_thread_is_not_believed() {
    for answer in ["?", "? <unavailable>", "-1 (errno 18446744073709551554)", "62"] {
        let trace = format!(
            "7 close(2) = 0\n\
             8 close(3 <unfinished ...>\n\
             1 kill(1, SIGKILL <unfinished ...>\n\
             9 close(4) = 0\n\
             8 <... close resumed>) = {answer}\n\
             9 close(5) = {answer}\n\
             9 ???() = ?\n\
             8 syscall_0xbb8(0x2600, 0x9 <unfinished ...>\n\
             9 +++ killed by SIGKILL +++"
        );
        let lines = lines(&trace).unwrap();
        let read: Vec<_> = lines.iter().map(|line| (line.thread, line.begin, line.end)).collect();
        let expected = [
            (7, Some("close(2"), Some(") = 0")),
            (8, Some("close(3"), None),
            (1, Some("kill(1, SIGKILL"), None),
            (9, Some("close(4"), Some(") = 0")),
            (8, None, None),
            (9, Some("close(5"), None),
        ];
        assert_eq!(read, expected, "{answer}");
    }
}
