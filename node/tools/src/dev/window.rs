//! The terminal while the live view runs: raw mode and the alternate screen, both given back on drop.
//! Invariant: a picture never wraps or scrolls, whatever size the window has or gets.

use std::io;

use crossterm::cursor::{Hide, MoveTo, Show};
use crossterm::terminal::{self, Clear, ClearType, EnterAlternateScreen, LeaveAlternateScreen};

use crate::output;
use crate::terminal::wrap;

pub struct Window {
    /// The last picture, which stays in the terminal after the end.
    shown: Vec<String>,
}

impl Window {
    pub fn open() -> io::Result<Self> {
        terminal::enable_raw_mode()?;
        let window = Self { shown: Vec::new() };
        crossterm::execute!(io::stdout(), EnterAlternateScreen, Hide)?;
        Ok(window)
    }

    /// Shows `top`, and below it as much of the end of `events` as there is room for.
    pub fn draw(&mut self, top: &str, events: &str) -> io::Result<()> {
        let (columns, rows) = terminal::size().ok().filter(|size| size.0 > 0 && size.1 > 0).unwrap_or((80, 24));
        // The last row is for the cursor.
        self.shown = fit(top, events, columns.into(), usize::from(rows) - 1);
        let lines: String =
            self.shown.iter().map(|line| format!("{}{line}\r\n", Clear(ClearType::CurrentLine))).collect();
        output::write(format!("{}{lines}{}", MoveTo(0, 0), Clear(ClearType::FromCursorDown)).as_bytes())
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        drop(crossterm::execute!(io::stdout(), LeaveAlternateScreen, Show));
        drop(terminal::disable_raw_mode());
        drop(output::write((self.shown.join("\n") + "\n").as_bytes()));
    }
}

fn fit(top: &str, events: &str, columns: usize, rows: usize) -> Vec<String> {
    let top = wrap(top, columns);
    let events = wrap(events, columns);
    let surplus = (top.lines().count() + events.lines().count()).saturating_sub(rows);
    let lines = top.lines().chain(events.lines().skip(surplus)).take(rows);
    lines.map(|line| line.chars().take(columns).collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_window_keeps_the_top_and_the_newest_events() {
        assert_eq!(fit("the top line\n/a/long/path", "old\nnew", 8, 4), ["the top", "line", "/a/long/", "new"]);
        assert_eq!(fit("one\ntwo", "new", 2, 1), ["on"]);
    }
}
