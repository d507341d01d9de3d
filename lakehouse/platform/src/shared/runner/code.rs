//! Puts a deployment's code, its packages and its interpreter into a sandbox, for a run or a replica.

use std::fs::File;
use std::path::{Path, PathBuf};

use nilas_launcher::sandbox::{Mount, Spec};

use super::cache::{self, CODE, INSIDE, PACKAGES, PYTHON_SDK};
use super::{Program, Runtimes, bundles};
use crate::shared::harness::Failure;
use crate::shared::record::Placement;
use crate::shared::sdk;

/// The script of the SDK that loads a worker.
const NODE_ENTRY: &str = "node_modules/nilas/src/run.js";

/// Code that is ready to run. All paths are as the sandbox sees them.
pub(crate) struct Code {
    /// Has the layout of a cache entry.
    root: PathBuf,
    main: String,
    interpreter: Option<Interpreter>,
    /// The value of `PYTHONPATH`.
    pub python_path: String,
    /// Keeps the entry in the cache.
    _lock: Option<File>,
}

enum Interpreter {
    Python(PathBuf),
    Node(PathBuf),
}

impl Program<'_> {
    /// Fetches the code and installs its packages, unless they are cached. The result must outlive the sandbox.
    pub(crate) async fn add_code(&self, spec: &mut Spec) -> Result<Code, Failure> {
        let (runner, record) = (&self.context.runner, &self.deployed.record);
        let (root, lock, runtimes) = if record.placement == Placement::Kubernetes {
            Box::pin(bundles::add_to(self, spec)).await?;
            (PathBuf::from(INSIDE), None, None)
        } else {
            let (entry, lock) = cache::prepare(self).await?;
            let mount = Mount::read_only(entry, INSIDE);
            let root = self.launcher().await?.path_of(&mount).to_owned();
            spec.mounts.push(mount);
            runner.add_system(spec).await;
            spec.environment.entry("PATH".into()).and_modify(|it| *it = search_path(&root, it));
            (root, Some(lock), Some(runner.runtimes().await))
        };
        // A Pod has them on its image's `PATH`.
        let python = runtimes.map_or(Ok(Path::new("python3")), Runtimes::python);
        let node = runtimes.map_or(Ok(Path::new("node")), Runtimes::node);
        let interpreter = match record.main.rsplit_once('.').unwrap_or_default().1 {
            "py" => Some(Interpreter::Python(python?.into())),
            "js" | "mjs" | "cjs" => Some(Interpreter::Node(node?.into())),
            _ => None,
        };
        let mut python_path = format!("{0}/{PYTHON_SDK}:{0}/{PACKAGES}", root.display());
        python_path.extend(record.env.get("PYTHONPATH").map(|own| format!(":{own}")));
        let main = root.join(CODE).join(&record.main).display().to_string();
        Ok(Code { root, main, interpreter, python_path, _lock: lock })
    }
}

/// A `PATH` on which the programs of the packages in the entry `root` come before those of `system`.
pub(crate) fn search_path(root: &Path, system: &str) -> String {
    format!("{0}/{PACKAGES}/bin:{0}/{CODE}/node_modules/.bin:{system}", root.display())
}

impl Code {
    /// The working directory.
    pub(crate) fn directory(&self) -> PathBuf {
        self.root.join(CODE)
    }

    /// The path of [`sdk::AWS_CONFIG`].
    pub(crate) fn aws_config(&self) -> String {
        self.root.join(sdk::AWS_CONFIG).display().to_string()
    }

    /// The program and arguments with which the SDK calls the `worker` function of `main`.
    pub(crate) fn worker_command(&self) -> (PathBuf, Vec<String>) {
        let main = self.main.clone();
        match &self.interpreter {
            Some(Interpreter::Python(python)) => {
                (python.clone(), vec!["-m".into(), "nilas".into(), main])
            }
            Some(Interpreter::Node(node)) => {
                (node.clone(), vec![self.root.join(NODE_ENTRY).display().to_string(), main])
            }
            None => (main.into(), Vec::new()),
        }
    }

    /// The command that runs `main` as a program of its own.
    pub(crate) fn server_command(&self) -> Vec<String> {
        match &self.interpreter {
            Some(Interpreter::Python(program) | Interpreter::Node(program)) => {
                vec![program.display().to_string(), self.main.clone()]
            }
            None => vec![self.main.clone()],
        }
    }
}
