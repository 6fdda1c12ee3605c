//! The whole terminal, for a view that is drawn again and again.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use crossterm::event::{self, Event, KeyCode, KeyModifiers};
use crossterm::style::{Attribute, Print, SetAttribute};
use crossterm::terminal::{self, Clear, ClearType};
use crossterm::{cursor, execute, queue};

use crate::runtime::process::signals;

/// A shell adds this to the number of a signal that has ended a process.
const SIGNALED: i32 = 128;

/// What the person at the terminal has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gesture {
    /// Typed a letter.
    Letter(char),
    /// Typed Ctrl-C or Escape.
    Leave,
    /// Anything else, such as a change of the size.
    Other,
}

/// The columns of the terminal, if the standard output is one.
#[must_use]
pub fn terminal_width() -> Option<usize> {
    io::stdout().is_terminal().then(|| size().0)
}

fn size() -> (usize, usize) {
    let (columns, lines) = terminal::size().ok().filter(|size| size.0 > 0).unwrap_or((80, 24));
    (columns.into(), lines.into())
}

/// The terminal is as before once this is dropped, or a signal stops the process.
#[derive(Debug)]
pub struct Screen(());

impl Screen {
    /// Whether a person types and reads at a terminal.
    #[must_use]
    pub fn is_there() -> bool {
        let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
        io::stdin().is_terminal() && io::stdout().is_terminal() && !is_dumb
    }

    /// Takes the terminal over, before any other thread is started.
    ///
    /// # Errors
    /// What the system says.
    pub fn open() -> io::Result<Screen> {
        signals::on_end(|signal| {
            // Nothing is drawn after this.
            let _output = io::stdout().lock();
            drop(Screen(()));
            std::process::exit(SIGNALED + signal)
        })?;
        let screen = Screen(());
        terminal::enable_raw_mode()?;
        execute!(
            io::stdout(),
            terminal::EnterAlternateScreen,
            terminal::DisableLineWrap,
            cursor::Hide
        )?;
        Ok(screen)
    }

    /// Columns and lines.
    #[must_use]
    pub fn size(&self) -> (usize, usize) {
        size()
    }

    /// Shows these lines and nothing else. One of them stands out.
    ///
    /// # Errors
    /// What the system says.
    pub fn draw(&self, lines: &[String], head: usize) -> io::Result<()> {
        let mut out = Vec::new();
        for (place, line) in (0..).zip(lines) {
            let style =
                if usize::from(place) == head { Attribute::Reverse } else { Attribute::Reset };
            queue!(out, cursor::MoveTo(0, place), Clear(ClearType::UntilNewLine))?;
            queue!(out, SetAttribute(style), Print(line), SetAttribute(Attribute::Reset))?;
        }
        if let Some(next) = u16::try_from(lines.len()).ok().filter(|_| lines.len() < self.size().1)
        {
            queue!(out, cursor::MoveTo(0, next), Clear(ClearType::FromCursorDown))?;
        }
        io::stdout().write_all(&out).and_then(|()| io::stdout().flush())
    }

    /// Waits for a gesture, at most so long.
    ///
    /// # Errors
    /// What the system says.
    pub fn gesture(&self, time: Duration) -> io::Result<Option<Gesture>> {
        if !event::poll(time)? {
            return Ok(None);
        }
        let Event::Key(key) = event::read()? else { return Ok(Some(Gesture::Other)) };
        Ok(Some(match key.code {
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => Gesture::Leave,
            KeyCode::Esc => Gesture::Leave,
            KeyCode::Char(letter) => Gesture::Letter(letter),
            _ => Gesture::Other,
        }))
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // A terminal that is gone needs nothing.
        let _ = execute!(
            io::stdout(),
            cursor::Show,
            terminal::EnableLineWrap,
            terminal::LeaveAlternateScreen
        );
        let _ = terminal::disable_raw_mode();
    }
}
