//! `nilas top`: a live view of one or more nodes. A task polls them and makes a `frame` per
//! interval, so keys and resizes work while a node hangs. Without a terminal, frames are printed.

mod frame;
mod terminal;
mod view;

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use nilas_base::Clock;
use serde_json::json;
use tokio::sync::mpsc;

use crate::admin::{AdminPort, NodesArguments, ask_all, parse_duration};
use crate::exit::{Exit, Failure, Report};
use crate::output::{is_ansi_terminal, write_line};
use frame::{Frame, Reading};
use terminal::{Event, Terminal};
use view::{Order, View};

/// Lines of a frame that is printed rather than drawn.
const PRINTED_LINES_MAX: usize = 48;

#[derive(Args)]
pub(crate) struct TopArguments {
    /// Time between updates
    #[arg(long, short = 'd', default_value = "1s", value_name = "DURATION", value_parser = parse_duration)]
    interval: Duration,
    /// Print this many updates and exit
    #[arg(long, short = 'n', value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// How to order tables and keys; the s key switches
    #[arg(long, default_value = "requests")]
    sort: Order,
    #[command(flatten)]
    nodes: NodesArguments,
}

impl TopArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let (ports, clock) = (self.nodes.ports()?, Clock::system());
        let first = read_all(&ports, &clock).await;
        if let (Some(Err(failure)), false) = (first.first(), first.iter().any(Result::is_ok)) {
            return Err(failure.clone());
        }
        let initial = Frame::between(&ports, &first, &first);
        let (sender, mut frames) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut before = first;
            while let Ok(slot) = sender.reserve().await {
                tokio::time::sleep(self.interval).await;
                let now = read_all(&ports, &clock).await;
                slot.send(Frame::between(&ports, &before, &now));
                before = now;
            }
        });
        let mut view = View { frame: initial, order: self.sort, is_paused: false };
        if !json
            && self.count.is_none()
            && is_ansi_terminal(&io::stdout())
            && io::stdin().is_terminal()
        {
            interact(view, frames)
                .await
                .map_err(|error| format!("cannot use the terminal: {error}"))?;
            return Ok(String::new().into());
        }
        for _ in 0..self.count.unwrap_or(u64::MAX) {
            view.frame = frames.recv().await.expect("the poller runs while frames are taken");
            view.sort();
            write_line(&match json {
                true => json!(view.frame).to_string(),
                false => view.lines(PRINTED_LINES_MAX).join("\n") + "\n",
            })?;
        }
        let exits = view.frame.problems.iter().map(|it| it.exit);
        Ok(Report { text: String::new(), exit: exits.fold(Exit::Success, Exit::max) })
    }
}

async fn read_all(ports: &[AdminPort], clock: &Clock) -> Vec<Result<Reading, Failure>> {
    ask_all(ports, |port| Reading::take(port, clock.clone())).await
}

async fn interact(mut view: View, mut frames: mpsc::Receiver<Frame>) -> io::Result<()> {
    let mut terminal = Terminal::open()?;
    loop {
        view.sort();
        terminal.draw(|rows| view.screen(rows))?;
        tokio::select! {
            Some(frame) = frames.recv() => if !view.is_paused {
                view.frame = frame;
            },
            event = terminal.event() => match event? {
                Event::Quit | Event::Key(b'q' | b'Q') => return Ok(()),
                Event::Key(b'p' | b' ') => view.is_paused = !view.is_paused,
                Event::Key(b's') => view.order = view.order.other(),
                Event::Key(_) | Event::Redraw => {}
            },
        }
    }
}
