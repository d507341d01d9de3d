//! Steps that only compute. They run one after another at the lowest priority, in the time that the tests spend waiting.

use std::io;
use std::process::{Command, Output, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread::Scope;

use super::count::Count;
use super::step::{self, Verifier};

/// Steps that have been started.
pub(super) struct Background {
    names: Vec<&'static str>,
    outputs: Receiver<io::Result<Output>>,
}

impl Background {
    pub(super) fn start<'scope>(
        scope: &'scope Scope<'scope, '_>,
        steps: Vec<(&'static str, Command)>,
    ) -> Background {
        let (names, commands): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
        let (sender, outputs) = mpsc::channel();
        scope.spawn(move || commands.into_iter().try_for_each(|it| sender.send(run(it))));
        Background { names, outputs }
    }

    /// Waits for each step and shows its output. The time shown is that of the wait.
    pub(super) fn finish(self, verifier: &mut Verifier) {
        for name in self.names {
            verifier.step(name, || {
                let output = self.outputs.recv().map_err(io::Error::other)??;
                for stream in [&output.stdout, &output.stderr] {
                    String::from_utf8_lossy(stream).lines().for_each(step::say);
                }
                Ok(Count::default().with_outcome(output.status.success()))
            });
        }
    }
}

fn run(mut command: Command) -> io::Result<Output> {
    // On Linux this applies to the calling thread and to the processes that it starts.
    rustix::process::nice(19)?;
    command.stdin(Stdio::null()).output()
}

#[cfg(test)]
mod tests {
    use nilas_base::Clock;

    use super::*;

    fn passes(programs: &[&'static str]) -> bool {
        let mut verifier = Verifier::new(Clock::system());
        let steps = programs.iter().map(|name| (*name, Command::new(name))).collect();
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
