//! A real S3 server for tests: SeaweedFS or MinIO, on loopback.

use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::{env, fs, io};

use rustix::process::Signal;

use crate::http::Connection;
use crate::process::must;
use crate::{Process, reserve_address};

/// The options of SeaweedFS that each take a free port. MinIO uses only the first port.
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

type Ports = [u16; PORT_OPTIONS.len()];

/// A running server with the empty bucket [`Self::BUCKET`]. Dropping it kills the server and deletes its data.
pub struct S3Server {
    process: Process,
    dir: PathBuf,
    ports: Ports,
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

    /// Starts SeaweedFS's `weed`. That takes over two seconds, so use one server for many assertions. If the
    /// program is missing, this calls [`skip`](crate::skip) and returns `None`.
    ///
    /// # Panics
    /// If the server does not start.
    #[must_use]
    #[track_caller]
    pub fn start() -> Option<Self> {
        let started = Self::spawn(Self::seaweedfs).and_then(|server| {
            server.process.wait_for_log("Start Seaweed S3 API Server");
            server.process.wait_for_log("added volume server");
            server.create_bucket().map(|()| server)
        });
        match started {
            Ok(server) => Some(server),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                crate::skip("SeaweedFS (`weed`) is missing; `cargo xtask setup` installs it");
                None
            }
            Err(error) => panic!("the S3 server did not start: {error}"),
        }
    }

    /// Like [`Self::start`], with `minio`, which only the full tier has. It lacks the key
    /// [`Self::READER_KEY_ID`].
    ///
    /// # Panics
    /// If the server does not start.
    #[must_use]
    #[track_caller]
    pub fn start_minio() -> Option<Self> {
        if crate::find_program("minio").is_none() {
            crate::skip("MinIO (`minio`) is missing; the full tier installs it");
            return None;
        }
        let server = must("start MinIO", Self::spawn(Self::minio));
        server.process.wait_for_log("API: http");
        server.request("PUT", "", "");
        Some(server)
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

    /// Sends a signed request with `curl`, and returns the answer. `target` follows the bucket's URL. Its query must be
    /// sorted and percent-encoded, and each parameter needs an `=`.
    ///
    /// # Panics
    /// If the request fails.
    #[track_caller]
    pub fn request(&self, method: &str, target: &str, body: &str) -> String {
        let mut curl = Command::new("curl");
        curl.args(["-qsSf", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3"]);
        curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        curl.args(["-H", "Content-Type: application/xml", "-X", method, "-d", body]);
        curl.args(["-u", &format!("{}:{}", Self::KEY_ID, Self::SECRET)]);
        match curl.arg(format!("{}/{}{target}", self.endpoint(), Self::BUCKET)).output() {
            Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).into_owned(),
            failed => panic!("{method} {target}: {failed:?}"),
        }
    }

    /// Sets the bucket's versioning to `Enabled` or `Suspended`.
    pub fn set_versioning(&self, status: &str) {
        let body = format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
        self.request("PUT", "?versioning=", &body);
    }

    /// The number of versions and delete markers whose keys start with the percent-encoded `prefix`, up to 1,000.
    #[must_use]
    pub fn count_versions(&self, prefix: &str) -> usize {
        let listing = self.request("GET", &format!("?prefix={prefix}&versions="), "");
        listing.matches("<VersionId>").count()
    }

    /// Freezes the server. Connections still open, but get no answer.
    pub fn pause(&self) {
        self.process.pause();
    }

    /// Ends a [`Self::pause`].
    pub fn resume(&self) {
        self.process.resume();
    }

    /// `configure` clears the environment, because a server takes settings from variables and the home directory.
    fn spawn(configure: fn(&Path, Ports) -> io::Result<Command>) -> io::Result<Self> {
        let ports = PORT_OPTIONS.map(|_| reserve_address().port());
        let dir = env::temp_dir().join(format!("quipu-s3-{}-{}", process::id(), ports[0]));
        fs::create_dir_all(&dir)?;
        let mut command = configure(&dir, ports)?;
        command.envs(env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("HOME", &dir).env("TMPDIR", &dir).current_dir(&dir);
        let process = Process::try_spawn(command, &dir.join("log")).inspect_err(|_| drop(fs::remove_dir_all(&dir)))?;
        Ok(Self { process, dir, ports })
    }

    fn seaweedfs(dir: &Path, ports: Ports) -> io::Result<Command> {
        fs::write(dir.join("identities.json"), Self::identities())?;
        let mut command = Command::new(crate::find_program("weed").ok_or(io::ErrorKind::NotFound)?);
        command.env_clear().arg("server").args(FIXED_OPTIONS);
        let options = PORT_OPTIONS.iter().zip(ports);
        command.args(options.map(|(option, port)| format!("-{option}={port}")));
        Ok(command)
    }

    fn minio(dir: &Path, ports: Ports) -> io::Result<Command> {
        fs::create_dir_all(dir.join("data"))?;
        let mut command = Command::new(crate::find_program("minio").ok_or(io::ErrorKind::NotFound)?);
        command.env_clear().args(["server", "--address", &format!("127.0.0.1:{}", ports[0]), "data"]);
        command.env("MINIO_ROOT_USER", Self::KEY_ID).env("MINIO_ROOT_PASSWORD", Self::SECRET);
        // It would otherwise ask the internet for a newer version, and open a port for its console.
        command.env("MINIO_UPDATE", "off").env("MINIO_BROWSER", "off");
        Ok(command)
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

    /// A bucket is a directory of the filer, whose API needs no signature.
    fn create_bucket(&self) -> io::Result<()> {
        let mut filer = Connection::open(format!("127.0.0.1:{}", self.ports[1]))?;
        let line = format!("POST /buckets/{}/", Self::BUCKET);
        filer.send(&line, &[("Content-Length", "0")], b"");
        match filer.head()?.status {
            201 => Ok(()),
            status => Err(io::Error::other(format!("it did not create the bucket: {status}"))),
        }
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        self.process.signal(Signal::KILL);
        let _best_effort = (self.process.wait_for_exit(), fs::remove_dir_all(&self.dir));
        // Some versions create these sockets, and no option moves them.
        for (option, port) in PORT_OPTIONS.iter().zip(self.ports) {
            if let Some(service) = option.strip_suffix(".port.grpc") {
                let _best_effort = fs::remove_file(format!("/tmp/seaweedfs-{service}-grpc-{port}.sock"));
            }
        }
    }
}
