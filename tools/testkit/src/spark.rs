//! A standalone Spark cluster on loopback: one master and two workers, each a process of its own.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, io, thread};

const WORKERS: [&str; 2] = ["worker1", "worker2"];
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// The master's REST port has no authentication, so it stays closed.
const SETTINGS: &str = "\
spark.master.rest.enabled false
spark.ui.enabled false
spark.ui.showConsoleProgress false
spark.driver.host 127.0.0.1
spark.driver.bindAddress 127.0.0.1
spark.executor.memory 512m
spark.sql.shuffle.partitions 2
";
/// Runs a daemon until it ends or the input does, and then kills the process group, which includes its executors. The
/// input is a pipe that only this process holds, so no daemon outlives it.
const SUPERVISOR: &str = r#"("$@"; kill -9 0) & read -r _; kill -9 0"#;

/// A running cluster. Dropping it kills its processes.
pub struct SparkCluster {
    packages: PathBuf,
    folder: PathBuf,
    programs: PathBuf,
    url: String,
    daemons: Vec<(&'static str, Child)>,
}

impl SparkCluster {
    /// The environment variable with which `cargo xtask setup` names the folder into which pip installed Spark.
    pub const PACKAGES: &str = "QUIPU_TEST_SPARK";

    /// Starts a cluster from the pip installation in `packages`, with its files in `folder`. The folder `programs`
    /// comes first on the `PATH` of executors and drivers.
    ///
    /// # Errors
    /// If a daemon does not start. The error has its log.
    pub fn start(packages: &Path, folder: &Path, programs: &Path) -> io::Result<Self> {
        let mut cluster = Self::local(packages, folder, programs)?;
        cluster.spawn("master", "master.Master", &[])?;
        let url = cluster.wait_for("master", "Starting Spark master at ")?;
        for name in WORKERS {
            let options = ["--cores", "1", "--memory", "1g", "--work-dir", "work", &url];
            cluster.spawn(name, "worker.Worker", &options)?;
        }
        for name in WORKERS {
            cluster.wait_for(name, "Successfully registered with master ")?;
        }
        cluster.url = url;
        Ok(cluster)
    }

    /// Like [`Self::start`], but for Spark's local mode, in which each driver runs its own tasks. It starts no process.
    ///
    /// # Errors
    /// If `folder` cannot be written.
    pub fn local(packages: &Path, folder: &Path, programs: &Path) -> io::Result<Self> {
        fs::create_dir_all(folder.join("driver"))?;
        fs::write(folder.join("spark-defaults.conf"), SETTINGS)?;
        Ok(Self {
            packages: packages.to_owned(),
            folder: folder.to_owned(),
            programs: programs.to_owned(),
            url: "local[1]".to_owned(),
            daemons: Vec::new(),
        })
    }

    /// The master's URL.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The path of `spark-submit`.
    #[must_use]
    pub fn submit(&self) -> PathBuf {
        self.packages.join("pyspark/bin/spark-submit")
    }

    /// A command that finds Spark, the cluster's settings, and the Python packages in `site`.
    #[must_use]
    pub fn driver(&self, program: impl AsRef<OsStr>, site: &Path) -> Command {
        let mut command = self.command(program, "driver");
        command.env("PYTHONPATH", format!("{}:{}", site.display(), self.packages.display()));
        command
    }

    /// Kills the worker whose files include `path`, together with its executors. Returns whether there is one.
    pub fn kill_worker_of(&mut self, path: &Path) -> bool {
        let is_it = |(name, _): &(&str, Child)| path.starts_with(self.folder.join(name));
        let index = self.daemons.iter().position(is_it);
        index.map(|index| stop(&mut self.daemons.remove(index).1)).is_some()
    }

    fn command(&self, program: impl AsRef<OsStr>, name: &str) -> Command {
        let mut command = Command::new(program);
        let path = env::var("PATH").unwrap_or_default();
        command.env("PATH", format!("{}:{path}", self.programs.display()));
        command.env("SPARK_HOME", self.packages.join("pyspark"));
        command.env("SPARK_CONF_DIR", &self.folder);
        command.env("SPARK_LOCAL_DIRS", self.folder.join(name));
        command.env("SPARK_LOCAL_IP", "127.0.0.1");
        command.env("PYSPARK_PYTHON", "python3").env_remove("PYTHONPATH");
        command.env("PYTHONDONTWRITEBYTECODE", "1");
        command
    }

    fn spawn(&mut self, name: &'static str, class: &str, options: &[&str]) -> io::Result<()> {
        let folder = self.folder.join(name);
        fs::create_dir_all(&folder)?;
        let log = File::create(folder.join("log"))?;
        let mut shell = self.command("sh", name);
        shell.args(["-c", SUPERVISOR, "sh"]);
        shell.arg(self.packages.join("pyspark/bin/spark-class"));
        shell.arg(format!("org.apache.spark.deploy.{class}"));
        shell.args(["--host", "127.0.0.1", "--port", "0", "--webui-port", "0"]);
        shell.args(options).current_dir(folder).process_group(0);
        shell.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
        self.daemons.push((name, shell.spawn()?));
        Ok(())
    }

    /// Waits for `text` in a daemon's log, and returns the rest of that line.
    fn wait_for(&mut self, name: &str, text: &str) -> io::Result<String> {
        let start = Instant::now();
        loop {
            let log = fs::read_to_string(self.folder.join(name).join("log"))?;
            if let Some((rest, _)) = log.split_once(text).and_then(|(_, rest)| rest.split_once('\n')) {
                return Ok(rest.to_owned());
            }
            let mut daemons = self.daemons.iter_mut().filter(|(other, _)| *other == name);
            if start.elapsed() > START_TIMEOUT || daemons.any(|(_, shell)| !matches!(shell.try_wait(), Ok(None))) {
                return Err(io::Error::other(format!("Spark's {name} did not start:\n{log}")));
            }
            thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for SparkCluster {
    fn drop(&mut self) {
        for (_, shell) in self.daemons.iter_mut().rev() {
            stop(shell);
        }
    }
}

/// Waiting closes the shell's input, which makes it kill its process group.
fn stop(shell: &mut Child) {
    let _already_ended = shell.wait();
}
