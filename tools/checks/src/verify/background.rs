//! Steps that only compute. They run one after another at the lowest priority, in the time that the tests spend waiting.

use std::io;
use std::process::Command;
use std::sync::mpsc::{self, Receiver};
use std::thread::Scope;
use std::time::Duration;

use nilas_base::Clock;

use super::count::Count;
use super::process;
use super::step::{self, Verifier};

/// The work of a step. It appends its output to the text.
pub(super) type Job<'a> = Box<dyn FnOnce(&mut String) -> io::Result<Count> + Send + 'a>;

/// Steps that have been started.
pub(super) struct Background {
    names: Vec<&'static str>,
    results: Receiver<(io::Result<Count>, Duration, String)>,
}

impl Background {
    pub(super) fn start<'scope>(
        scope: &'scope Scope<'scope, '_>,
        steps: Vec<(&'static str, Job<'scope>)>,
    ) -> Background {
        let (names, jobs): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
        let (sender, results) = mpsc::channel();
        scope.spawn(move || {
            jobs.into_iter().try_for_each(|job| {
                let mut output = String::new();
                let (count, time) = step::timed(&Clock::system(), || run(job, &mut output));
                sender.send((count, time, output))
            })
        });
        Background { names, results }
    }

    /// Waits for each step and shows its output. Its wall time includes the time that other steps had the cores.
    pub(super) fn finish(self, verifier: &mut Verifier) {
        for name in self.names {
            verifier.report(name, || match self.results.recv() {
                Ok((count, time, output)) => {
                    output.lines().for_each(step::say);
                    (count, time)
                }
                Err(error) => (Err(io::Error::other(error)), Duration::ZERO),
            });
        }
    }
}

/// A command that counts as one test.
pub(super) fn command<'a>(command: Command) -> Job<'a> {
    Box::new(move |text| {
        let (output, ended) = process::capture(command)?;
        text.push_str(&output);
        Ok(Count::default().ended(&ended))
    })
}

fn run(job: Job<'_>, output: &mut String) -> io::Result<Count> {
    // On Linux this applies to the calling thread and to the processes that it starts.
    rustix::process::nice(19)?;
    job(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(programs: &[&'static str]) -> bool {
        let mut verifier = Verifier::new(Clock::system());
        let steps = programs.iter().map(|name| (*name, command(Command::new(name)))).collect();
        std::thread::scope(|scope| Background::start(scope, steps).finish(&mut verifier));
        verifier.finish()
    }

    #[test]
    fn a_step_that_fails_or_cannot_start_fails_the_run() {
        assert!(passes(&["true", "true"]));
        assert!(!passes(&["true", "false", "true"]));
        assert!(!passes(&["/no/such/program", "true"]));
    }
}
