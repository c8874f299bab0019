//! A real S3 server for tests: SeaweedFS, on loopback.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{self, Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

/// The options that each take a free port.
const PORT_OPTIONS: [&str; 8] = [
    "s3.port",
    "filer.port",
    "master.port",
    "volume.port",
    "s3.port.grpc",
    "filer.port.grpc",
    "master.port.grpc",
    "volume.port.grpc",
];
const FIXED_OPTIONS: [&str; 12] = [
    "-dir=.",
    "-ip=127.0.0.1",
    "-ip.bind=127.0.0.1",
    "-master.telemetry=false",
    "-master.peers=none", // no election to wait for
    "-master.volumeSizeLimitMB=1024",
    "-volume.minFreeSpace=0",
    "-filer.localSocket=filer.sock",
    "-s3",
    "-s3.config=identities.json",
    "-s3.localSocket=s3.sock",
    "-s3.port.iceberg=0",
];
/// Another process can take a port between our choosing it and the server's binding it.
const START_ATTEMPTS: usize = 4;
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// A running server with the empty bucket [`Self::BUCKET`]. Dropping it kills the server and deletes its data.
pub struct S3Server {
    child: Child,
    dir: PathBuf,
    ports: [u16; PORT_OPTIONS.len()],
}

impl S3Server {
    /// The name of the bucket.
    pub const BUCKET: &str = "quipu";
    /// The id of an access key that may do everything.
    pub const KEY_ID: &str = "test-writer";
    /// The id of an access key that may only list and read.
    pub const READER_KEY_ID: &str = "test-reader";
    /// The secret of both keys.
    pub const SECRET: &str = "secret-of-the-test-server";

    /// Starts the `weed` on the `PATH`. That takes over two seconds, so use one server for many assertions. If the
    /// program is missing, this calls [`skip`](crate::skip) and returns `None`.
    ///
    /// # Panics
    /// If the server does not start.
    #[must_use]
    #[track_caller]
    pub fn start() -> Option<Self> {
        let mut failures = Vec::new();
        while failures.len() < START_ATTEMPTS {
            match Self::spawn() {
                Ok(mut server) => match server.wait_until_ready() {
                    Ok(()) => return Some(server),
                    Err(error) => failures.push(format!("{error}\n{}", server.log())),
                },
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    crate::skip("SeaweedFS (`weed`) is not on the PATH; `cargo xtask setup` installs it");
                    return None;
                }
                Err(error) => failures.push(error.to_string()),
            }
        }
        panic!("the S3 server did not start: {}", failures.join("\n"));
    }

    /// The server's URL.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port())
    }

    /// The port of [`Self::endpoint`].
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.ports[0]
    }

    /// The environment variables with which a program reaches the server, using [`Self::KEY_ID`].
    #[must_use]
    pub fn environment(&self) -> [(&'static str, String); 6] {
        [
            ("AWS_ENDPOINT_URL", self.endpoint()),
            ("AWS_ACCESS_KEY_ID", Self::KEY_ID.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", Self::SECRET.to_owned()),
            ("AWS_REGION", "us-east-1".to_owned()),
            // These override whatever the developer has set for a real account.
            ("AWS_ENDPOINT_URL_S3", String::new()),
            ("AWS_SESSION_TOKEN", String::new()),
        ]
    }

    /// Freezes the server. Connections still open, but get no answer.
    pub fn pause(&self) {
        self.signal("STOP");
        // Each thread stops by itself, some time after the signal was sent.
        let is_running =
            |task: fs::DirEntry| fs::read_to_string(task.path().join("stat")).is_ok_and(|stat| !stat.contains(") T "));
        let tasks = format!("/proc/{}/task", self.child.id());
        let start = Instant::now();
        while start.elapsed() < START_TIMEOUT && fs::read_dir(&tasks).is_ok_and(|all| all.flatten().any(is_running)) {
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Ends a [`Self::pause`].
    pub fn resume(&self) {
        self.signal("CONT");
    }

    fn signal(&self, name: &str) {
        let script = format!("kill -{name} {}", self.child.id());
        let status = Command::new("sh").args(["-c", &script]).status();
        assert!(status.is_ok_and(|status| status.success()), "`{script}` failed");
    }

    fn spawn() -> io::Result<Self> {
        let (mut ports, mut listeners) = ([0; PORT_OPTIONS.len()], Vec::new());
        for port in &mut ports {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            *port = listener.local_addr()?.port();
            listeners.push(listener);
        }
        let dir = env::temp_dir().join(format!("quipu-s3-{}-{}", process::id(), ports[0]));
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("identities.json"), Self::identities())?;
        let mut command = Command::new("weed");
        command.arg("server").args(FIXED_OPTIONS);
        let options = PORT_OPTIONS.iter().zip(ports);
        command.args(options.map(|(option, port)| format!("-{option}={port}")));
        // The server would take settings from variables, and from files in the home directory.
        command.env_clear().envs(env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("HOME", &dir).env("TMPDIR", &dir).current_dir(&dir);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(File::create(dir.join("log"))?);
        drop(listeners);
        let child = command.spawn().inspect_err(|_| drop(fs::remove_dir_all(&dir)))?;
        Ok(Self { child, dir, ports })
    }

    fn identities() -> String {
        let identity = |id: &str, actions: &str| {
            let key = format!(r#"{{"accessKey": "{id}", "secretKey": "{}"}}"#, Self::SECRET);
            format!(r#"{{"name": "{id}", "credentials": [{key}], "actions": [{actions}]}}"#)
        };
        // With `Admin`, an upload into a missing bucket would create it.
        let writer = identity(Self::KEY_ID, r#""Read", "List", "Write""#);
        let reader = identity(Self::READER_KEY_ID, r#""Read", "List""#);
        format!(r#"{{"identities": [{writer}, {reader}]}}"#)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    /// Sends no request before the log shows that the ports are the server's own.
    fn wait_until_ready(&mut self) -> io::Result<()> {
        let start = Instant::now();
        while start.elapsed() < START_TIMEOUT {
            if let Some(status) = self.child.try_wait()? {
                return Err(io::Error::other(format!("it ended with {status}")));
            }
            let log = self.log();
            if log.contains("Start Seaweed S3 API Server") && log.contains("added volume server") {
                return self.create_bucket();
            }
            thread::sleep(Duration::from_millis(20));
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    /// A bucket is a directory of the filer, whose API needs no signature.
    fn create_bucket(&self) -> io::Result<()> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.ports[1]))?;
        stream.set_read_timeout(Some(START_TIMEOUT))?;
        let request = format!("POST /buckets/{}/ HTTP/1.0\r\nContent-Length: 0\r\n\r\n", Self::BUCKET);
        stream.write_all(request.as_bytes())?;
        let mut answer = String::new();
        // Only the status line is read, because the server may close the connection ten seconds later.
        BufReader::new(stream).read_line(&mut answer)?;
        match answer.split(' ').nth(1) {
            Some("201") => Ok(()),
            _ => Err(io::Error::other(format!("it did not create the bucket: {answer}"))),
        }
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _best_effort = (self.child.kill(), self.child.wait(), fs::remove_dir_all(&self.dir));
        // No option moves these sockets.
        for (option, port) in PORT_OPTIONS.iter().zip(self.ports) {
            if let Some(service) = option.strip_suffix(".port.grpc") {
                let _best_effort = fs::remove_file(format!("/tmp/seaweedfs-{service}-grpc-{port}.sock"));
            }
        }
    }
}
