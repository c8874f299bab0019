//! A real PostgreSQL server for tests, on a private loopback port.

use std::ffi::OsString;
use std::os::unix::fs::{DirBuilderExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{self, Child, Command, Stdio};
use std::{env, fs, io};

use rustix::process::{Signal, geteuid};

use crate::{Process, find_program, reserve_address};

/// The user and group id of `nobody`. Tests that run as root use it for the server, which refuses to run as root.
const NOBODY: u32 = 65_534;
/// `fsync` protects only against a crash of the machine. The JIT compiler needs LLVM, which is not installed.
const SETTINGS: &str =
    "listen_addresses = '127.0.0.1'\nssl = on\nfsync = off\njit = off\npassword_encryption = 'scram-sha-256'\n";
const AUTHENTICATION: &str = "local all guarded scram-sha-256\nhost all guarded 127.0.0.1/32 scram-sha-256\n\
                              local all all trust\nhost all all 127.0.0.1/32 trust\n";

/// A running server with the empty database `quipu`.
///
/// The user `quipu` owns the database, needs no password and is not a superuser. The server offers TLS, but does not
/// require it. It is stopped and its data is deleted when this value is dropped or the test is killed.
pub struct PostgresServer {
    // Dropped first: unlike SIGKILL, its shutdown releases the server's shared memory.
    cluster: Cluster,
    process: Process,
    port: u16,
}

impl PostgresServer {
    /// A user who has the rights of `quipu`, and must log in with [`Self::PASSWORD`].
    pub const PASSWORD_USER: &str = "guarded";
    /// The password of [`Self::PASSWORD_USER`].
    pub const PASSWORD: &str = "secret-of-the-test-database";

    /// Finds the directory with the server's programs, with [`find_program`] or where Debian installs them.
    #[must_use]
    pub fn programs() -> Option<PathBuf> {
        let on_path = find_program("initdb").and_then(|program| Some(program.canonicalize().ok()?.parent()?.into()));
        on_path.or_else(|| Self::programs_below(Path::new("/")))
    }

    /// Finds the directory with the server's programs, if Debian's packages are unpacked in `root`.
    #[must_use]
    pub fn programs_below(root: &Path) -> Option<PathBuf> {
        let versions = fs::read_dir(root.join("usr/lib/postgresql")).ok()?.flatten();
        let directories = versions.map(|version| version.path().join("bin"));
        directories.filter(|bin| bin.join("initdb").is_file()).max()
    }

    /// Starts a server from [`Self::programs`]. That takes about a second, so use one server for many assertions. If
    /// the programs are missing, this calls [`skip`](crate::skip) and returns `None`.
    ///
    /// # Panics
    /// If the server does not start.
    #[must_use]
    #[track_caller]
    pub fn start() -> Option<Self> {
        let Some(programs) = Self::programs() else {
            crate::skip("PostgreSQL (`initdb`) is missing; `cargo xtask setup` installs it");
            return None;
        };
        Some(Self::start_with(&programs, "").unwrap_or_else(|error| panic!("PostgreSQL did not start: {error}")))
    }

    /// Starts a server from the directory `programs`. `settings` are lines of `postgresql.conf`, and override ours.
    ///
    /// # Errors
    /// If the server's files or its database cannot be created.
    pub fn start_with(programs: &Path, settings: &str) -> io::Result<Self> {
        let port = reserve_address().port();
        let cluster = Cluster::new(programs, port)?;
        cluster.initialise(settings)?;
        let mut command = cluster.server_command(&cluster.programs.join("postgres"));
        command.args(["-D", "data", "-p", &port.to_string(), "-k"]);
        command.arg(&cluster.dir).process_group(0);
        let process = Process::try_spawn(command, &cluster.dir.join("log"))?;
        let server = Self { cluster, process, port };
        server.wait_until_ready();
        let user = Self::PASSWORD_USER;
        let password = Self::PASSWORD;
        let users = format!("CREATE USER quipu; CREATE USER {user} PASSWORD '{password}' IN ROLE quipu");
        let mut psql = server.psql();
        psql.args(["-U", "postgres", "-d", "postgres", "-c", &users]);
        output(psql.args(["-c", "CREATE DATABASE quipu OWNER quipu"]))?;
        Ok(server)
    }

    /// The URL of the database, for the user `quipu`.
    #[must_use]
    pub fn url(&self) -> String {
        format!("postgres://quipu@127.0.0.1:{}/quipu", self.port)
    }

    /// The port of [`Self::url`], which is also in the name of the Unix socket.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// The directory of the Unix socket.
    #[must_use]
    pub fn socket_dir(&self) -> &Path {
        &self.cluster.dir
    }

    /// The PEM file of the authority that signed the server's certificate, which names `localhost` and no address.
    #[must_use]
    pub fn root_certificate(&self) -> PathBuf {
        self.cluster.dir.join("root.crt")
    }

    /// The PEM file of an authority with the same name as [`Self::root_certificate`], but another key.
    #[must_use]
    pub fn wrong_root_certificate(&self) -> PathBuf {
        self.cluster.dir.join("wrong.crt")
    }

    /// The environment variables with which PostgreSQL's client programs reach the database as the user `quipu`.
    #[must_use]
    pub fn environment(&self) -> Vec<(&'static str, OsString)> {
        let connection = [
            ("PGHOST", "127.0.0.1".into()),
            ("PGPORT", self.port.to_string().into()),
            ("PGUSER", "quipu".into()),
            ("PGDATABASE", "quipu".into()),
        ];
        connection.into_iter().chain(self.cluster.library_path()).collect()
    }

    /// A client program such as `pg_dump`, with only [`Self::environment`]. The superuser is `-U postgres`.
    #[must_use]
    pub fn client(&self, program: &str) -> Command {
        let mut command = Command::new(self.cluster.programs.join(program));
        command.env_clear().envs(self.environment()).env("PGSSLMODE", "disable");
        command
    }

    /// Runs statements as the user `quipu`. Returns a line for each row, with `|` between columns and nothing for NULL.
    ///
    /// # Errors
    /// With the server's message, if a statement fails.
    pub fn sql(&self, statements: &str) -> io::Result<String> {
        output(self.psql().args(["-c", statements]))
    }

    /// Like [`Self::sql`], as the superuser.
    ///
    /// # Errors
    /// With the server's message, if a statement fails.
    pub fn admin_sql(&self, statements: &str) -> io::Result<String> {
        output(self.psql().args(["-U", "postgres", "-c", statements]))
    }

    /// Shuts the server down cleanly, without waiting for its clients.
    pub fn stop(&self) {
        self.process.signal(Signal::INT);
        self.process.wait_for_exit();
    }

    /// Ends all the server's processes without a checkpoint, so that the next start runs crash recovery.
    pub fn crash(&self) {
        self.process.signal(Signal::QUIT);
        self.process.wait_for_exit();
    }

    /// Starts the server again, after a [`Self::stop`] if it is running, and waits until it accepts connections.
    pub fn restart(&mut self) {
        self.stop();
        self.process.restart();
        self.wait_until_ready();
    }

    fn psql(&self) -> Command {
        let mut psql = self.client("psql");
        psql.args(["--no-psqlrc", "--quiet", "--no-align", "--tuples-only"]);
        psql
    }

    fn wait_until_ready(&self) {
        let status = self.cluster.dir.join("data/postmaster.pid");
        self.process.wait_until("PostgreSQL accepts connections", || {
            fs::read_to_string(&status).is_ok_and(|text| text.trim_end().ends_with("\nready"))
        });
    }
}

/// The directory of a server, and the programs that work on it.
struct Cluster {
    dir: PathBuf,
    programs: PathBuf,
    /// A shell that stops the server and deletes `dir` when its standard input closes, as it does if the test is killed.
    watchdog: Child,
}

impl Cluster {
    fn new(programs: &Path, port: u16) -> io::Result<Self> {
        const CLEAN_UP: &str = r#"read -r _
            read -r pid < "$0/data/postmaster.pid" && kill -QUIT "${pid#-}" &&
                for _ in $(seq 1000); do [ -e "$0/data/postmaster.pid" ] && sleep 0.01 || break; done
            rm -rf "$0""#;
        let dir = env::temp_dir().join(format!("quipu-postgres-{}-{port}", process::id()));
        fs::DirBuilder::new().mode(0o700).create(&dir)?;
        let mut shell = Command::new("sh");
        shell.args(["-c", CLEAN_UP]).arg(&dir).process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut cluster = Self { dir, programs: programs.to_owned(), watchdog: shell.spawn()? };
        if geteuid().is_root() {
            chown(&cluster.dir, Some(NOBODY), Some(NOBODY))?;
            cluster.copy_unpacked_packages()?;
        }
        Ok(cluster)
    }

    /// The directory `usr` of Debian's packages, if the programs are unpacked and not installed.
    fn unpacked(&self) -> Option<&Path> {
        let usr = self.programs.ancestors().nth(4)?;
        (usr.ends_with("usr") && usr != Path::new("/usr")).then_some(usr)
    }

    /// Unpacked packages are usually below root's home directory, which `nobody` cannot read.
    fn copy_unpacked_packages(&mut self) -> io::Result<()> {
        let Some(usr) = self.unpacked() else { return Ok(()) };
        let copy = |options| output(Command::new("cp").arg(options).arg(usr).arg(&self.dir));
        // Hard links fail between file systems.
        copy("-al").or_else(|_| copy("-a"))?;
        self.programs = PostgresServer::programs_below(&self.dir).ok_or(io::ErrorKind::NotFound)?;
        Ok(())
    }

    /// Libraries that the system lacks are unpacked with the programs.
    fn library_path(&self) -> Option<(&'static str, OsString)> {
        let libraries = self.unpacked()?.join(format!("lib/{}-linux-gnu", env::consts::ARCH));
        Some(("LD_LIBRARY_PATH", libraries.into()))
    }

    /// A command that runs as the server's user, without the developer's `PG*` variables.
    fn server_command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.env_clear().envs(self.library_path()).current_dir(&self.dir);
        command.envs(env::var_os("PATH").map(|path| ("PATH", path)));
        if geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    fn initialise(&self, settings: &str) -> io::Result<()> {
        let mut initdb = self.server_command(&self.programs.join("initdb"));
        initdb.args("-D data -U postgres -E UTF8 --no-locale --no-sync".split(' '));
        output(initdb.env("TZ", "GMT"))?;
        fs::write(self.dir.join("data/pg_hba.conf"), AUTHENTICATION)?;
        fs::write(self.dir.join("data/postgresql.conf"), [SETTINGS, settings].concat())?;
        for certificate in [
            "-subj /CN=root -keyout root.key -out root.crt",
            "-subj /CN=root -keyout wrong.key -out wrong.crt",
            "-subj /CN=localhost -keyout data/server.key -out data/server.crt -CA root.crt -CAkey root.key \
             -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE",
        ] {
            let mut openssl = self.server_command(Path::new("openssl"));
            openssl.args("req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256".split(' '));
            output(openssl.args(certificate.split(' ')))?;
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // `wait` closes the standard input first.
        let _best_effort = self.watchdog.wait();
    }
}

/// Runs a command, and returns its standard output without the last newline.
fn output(command: &mut Command) -> io::Result<String> {
    let output = command.output();
    let failure = |reason: &str| io::Error::other(format!("{}: {reason}", command.get_program().display()));
    let output = output.map_err(|error| failure(&error.to_string()))?;
    if !output.status.success() {
        return Err(failure(&String::from_utf8_lossy(&output.stderr)));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.strip_suffix('\n').unwrap_or(&text).to_owned())
}
