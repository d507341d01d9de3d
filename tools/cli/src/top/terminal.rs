//! The terminal in raw mode on the alternate screen. Dropping it restores both, so every way out
//! does: a key, a signal, an error or a panic.

use std::io::{self, Read, Write};

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use crate::output::clip;

/// Alternate screen, cursor hidden, and no wrapping: wide characters must not spill over.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
const EVENTS_WAITING_MAX: usize = 16;
const CTRL_C: u8 = 0x03;
const CTRL_Z: u8 = 0x1a;

#[derive(Clone, Copy)]
pub(super) enum Event {
    Key(u8),
    Redraw,
    Quit,
}

pub(super) struct Terminal {
    original: Termios,
    events: mpsc::Receiver<Event>,
}

impl Terminal {
    pub(super) fn open() -> io::Result<Terminal> {
        let (sender, events) = mpsc::channel(EVENTS_WAITING_MAX);
        for number in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGQUIT] {
            tokio::spawn(forward(
                signal(SignalKind::from_raw(number))?,
                Event::Quit,
                sender.clone(),
            ));
        }
        tokio::spawn(forward(signal(SignalKind::window_change())?, Event::Redraw, sender.clone()));
        let terminal = Terminal { original: tcgetattr(io::stdin())?, events };
        terminal.enter()?;
        std::thread::spawn(move || {
            let keys = io::stdin().lock().bytes().map_while(Result::ok).map(Event::Key);
            keys.chain([Event::Quit]).try_for_each(|event| sender.blocking_send(event))
        });
        Ok(terminal)
    }

    pub(super) async fn event(&mut self) -> io::Result<Event> {
        match self.events.recv().await {
            None | Some(Event::Key(CTRL_C)) => Ok(Event::Quit),
            Some(Event::Key(CTRL_Z)) => {
                self.leave()?;
                rustix::process::kill_current_process_group(rustix::process::Signal::TSTP)?;
                self.enter().map(|()| Event::Redraw)
            }
            Some(event) => Ok(event),
        }
    }

    /// Draws what `render` makes for the number of rows, which is never zero.
    pub(super) fn draw(&self, render: impl Fn(usize) -> Vec<String>) -> io::Result<()> {
        let size = tcgetwinsize(io::stdout()).ok().filter(|it| it.ws_row > 0 && it.ws_col > 0);
        let (rows, columns) = size.map_or((24, 80), |it| (it.ws_row.into(), it.ws_col.into()));
        let line =
            |(line, row): (&String, usize)| format!("\x1b[{row};1H\x1b[K{}", clip(line, columns));
        send(&render(rows).iter().zip(1..).map(line).collect::<String>())
    }

    fn enter(&self) -> io::Result<()> {
        let mut raw = self.original.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        send(ENTER)
    }

    fn leave(&self) -> io::Result<()> {
        tcsetattr(io::stdin(), OptionalActions::Now, &self.original)?;
        send(LEAVE)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // Fails only if the terminal is gone.
        let _ = self.leave();
    }
}

async fn forward(mut signal: Signal, event: Event, events: mpsc::Sender<Event>) {
    while signal.recv().await.is_some() && events.send(event).await.is_ok() {}
}

fn send(text: &str) -> io::Result<()> {
    io::stdout().write_all(text.as_bytes())?;
    io::stdout().flush()
}
