//! A client program that runs beside a test and exchanges lines with it over stdin and stdout. Dropping the program
//! without [`Program::finish`] kills it.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// A running program. Each line read from it is copied to the test's output.
pub struct Program {
    child: Child,
    stdin: Option<ChildStdin>,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Program {
    pub fn start(command: &mut Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the program starts");
        let stdin = child.stdin.take();
        let lines = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
        Self { child, stdin, lines }
    }

    /// The program's next line, or `None` at the end of its output.
    pub fn line(&mut self) -> Option<String> {
        let line = self.lines.next()?.expect("the program writes text");
        println!("{line}");
        Some(line)
    }

    /// Writes a line to the program and returns the next line that it prints.
    pub fn ask(&mut self, line: &str) -> String {
        let stdin = self.stdin.as_mut().expect("its input is open until it is finished");
        writeln!(stdin, "{line}").expect("the program reads its input");
        self.line().expect("the program answers")
    }

    /// Closes the program's stdin, waits for a successful exit, and returns its last line.
    pub fn finish(mut self) -> String {
        let ended = self.child.try_wait().expect("the program can be waited for");
        assert!(ended.is_none(), "the program ended by itself: the rest would prove nothing");
        self.stdin = None;
        let mut last = String::new();
        while let Some(line) = self.line() {
            last = line;
        }
        let status = self.child.wait().expect("the program can be waited for");
        assert!(status.success(), "{last}");
        last
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // The program may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// What follows `name` in a line of `name=value` words.
pub fn field<'a>(line: &'a str, name: &str) -> &'a str {
    line.split(' ').find_map(|word| word.strip_prefix(name)).unwrap_or_else(|| panic!("no {name} in {line:?}"))
}
