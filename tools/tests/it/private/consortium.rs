//! Fixture: three organisations with the private namespace `deals`.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Deref;
use std::process::Command;

use quipu_client::private::{Identity, Location, PrivateNamespace, S3Credentials, S3Settings};
use quipu_ledger::operation::Namespace;
use quipu_testkit::S3Server;
use serde_json::Value;

use crate::run::founding::Founding;
use crate::run::network::Network;
use crate::run::{CommandOutput, daemon, said, text, words};

pub(super) const ORGANISATIONS: [&str; 3] = ["acme", "bank", "city"];
/// The content of the file `value`.
pub(super) const MARKER: &str = "price-7Qz4xW9kLm2Rv8Tb";

/// Each organisation has the files `NAME.key` for its member `NAME-clerk`, `NAME.administrator` and `NAME.identity`.
/// Commands of the [`Network`] act as acme, which runs the nodes.
pub(super) struct Consortium {
    network: Network,
    /// Holds the vaults, which are otherwise directories.
    pub(super) s3: Option<S3Server>,
}

impl Deref for Consortium {
    type Target = Network;

    fn deref(&self) -> &Network {
        &self.network
    }
}

impl Consortium {
    pub(super) fn up() -> Self {
        Self::found(1, "--approvals 1", "raft").initialised()
    }

    /// Starts a network that has no private namespace yet. `options` are those of `genesis new`.
    pub(super) fn found(nodes: u8, options: &str, engine: &str) -> Self {
        let network = Network::none();
        let mut nodes = Vec::from_iter((1..=nodes).map(|n| format!("node{n}")));
        nodes.iter().for_each(|node| daemon::init(network.dir(), node));
        let mut founding = Founding::new(network.dir());
        for name in ORGANISATIONS {
            let administrator = format!("{name}.administrator");
            let member = format!("{name}-clerk={name}.key");
            founding.organisation(name, &administrator, &member, &std::mem::take(&mut nodes));
        }
        founding.sign(&format!("--name trade {options}"));
        let test = Self { network, s3: None };
        test.shell("cp -p acme.key client.key; cp -p acme.administrator administrator.key");
        test.shell("for node in node*; do cp genesis.toml $node; done");
        test.write("value", MARKER);
        let engine = if test.network.genesis("").is_bft() { "bft" } else { engine };
        test.ok(&format!("network up --detach --engine {engine}"));
        test
    }

    pub(super) fn initialised(self) -> Self {
        for name in ORGANISATIONS {
            self.private(name, "init").expect(0);
        }
        self
    }

    /// Builds `quipu private LINE`. The default vault is `shared`, and `@NAME` stands for the place of a vault.
    pub(super) fn private_command(&self, organisation: &str, line: &str) -> Command {
        let namespace = if line.contains("--namespace") { "" } else { " --namespace deals" };
        let line = format!("private {line}{namespace}");
        let mut command = self.plain(&words(&line.replace('@', &self.place(""))));
        command
            .env("QUIPU_OUTPUT", "json")
            .env("QUIPU_KEY", format!("{organisation}.key"))
            .env("QUIPU_IDENTITY", format!("{organisation}.identity"))
            .env("QUIPU_VAULT", self.place("shared"))
            .env("TMPDIR", self.dir())
            .envs(self.s3.iter().flat_map(S3Server::environment));
        command
    }

    /// Runs [`Self::private_command`], and checks that it prints no secret unless it is a successful `get`.
    #[track_caller]
    pub(super) fn private(&self, organisation: &str, line: &str) -> CommandOutput {
        let output = said(&mut self.private_command(organisation, line));
        let may_print = line.starts_with("get") && output.code == Some(0);
        assert!(!has_secret(&output.err), "{}", output.err);
        assert!(may_print || !has_secret(&output.out), "{}", output.out);
        output
    }

    /// Puts the file `value` as acme, for bank.
    #[track_caller]
    pub(super) fn put(&self, key_and_options: &str) -> Value {
        let line = format!("put {key_and_options} --value-file value --readers bank");
        self.private("acme", &line).expect(0).json()
    }

    #[track_caller]
    pub(super) fn assert_reads(&self, organisation: &str, key_and_options: &str) {
        let got = self.private(organisation, &format!("get {key_and_options} --raw"));
        assert_eq!(got.expect(0).out, MARKER);
    }

    #[track_caller]
    pub(super) fn assert_fails(&self, organisation: &str, line: &str, exit: i32, code: &str) {
        let failed = self.private(organisation, line).expect(exit);
        assert_eq!([&failed.error().0, &failed.out], [code, ""], "{line}: {}", failed.err);
    }

    /// The namespace as the library's user sees it.
    pub(super) async fn library(&self, organisation: &str) -> (PrivateNamespace, Identity) {
        let path = |extension| self.path(organisation).with_extension(extension);
        let writer = crate::load::connect(&self.path("genesis.toml"), &path("key")).1;
        let namespace = PrivateNamespace::open(writer, Namespace::new("deals").unwrap()).await;
        (namespace.unwrap(), Identity::load(&path("identity")).unwrap())
    }

    fn place(&self, vault: &str) -> String {
        match self.s3 {
            Some(_) => format!("s3://{}/{vault}", S3Server::BUCKET),
            None => vault.to_owned(),
        }
    }

    /// The contents of all files of a vault by name, including temporary ones.
    pub(super) fn files(&self, vault: &str) -> BTreeMap<String, Vec<u8>> {
        let Some(server) = &self.s3 else {
            let entries = fs::read_dir(self.path(vault)).into_iter().flatten().flatten();
            let read = |file: fs::DirEntry| (file.file_name().into_string().unwrap(), fs::read(file.path()).unwrap());
            return entries.map(read).collect();
        };
        let id = S3Server::KEY_ID.into();
        let secret = S3Server::SECRET.into();
        let token = None;
        let mut settings = S3Settings::new(S3Credentials::Key { id, secret, token });
        settings.endpoint = Some(server.endpoint());
        let location = Location::parse(&self.place(vault)).unwrap();
        let backend = location.connect(|| Ok(settings)).unwrap();
        let files = backend.list("").unwrap().into_iter();
        BTreeMap::from_iter(files.map(|file| (file.name.clone(), backend.read(&file.name, 0..file.bytes).unwrap())))
    }

    /// The path of a reader's file in the directory `shared`, for the output of a put.
    pub(super) fn file_of(&self, put: &Value, reader: &str) -> String {
        let hash = text(&put["hash"]).replace("sha256:", "");
        self.shell(&format!("ls shared/*.{hash}.$(printf {reader} | sha256sum | head -c 64).age"))
    }

    #[track_caller]
    pub(super) fn shell(&self, script: &str) -> String {
        let output = said(Command::new("sh").args(["-ec", script]).current_dir(self.dir()));
        output.expect(0).out.trim_end().to_owned()
    }

    /// Checks that only the user's own files have a secret. The folder also has the nodes, their logs and `TMPDIR`.
    #[track_caller]
    pub(super) fn assert_no_secret_is_stored(&self) {
        let patterns = format!("-e {MARKER} -e {} -e AGE-SECRET-KEY", hex::encode(MARKER));
        let found = self.shell(&format!("grep -rlF {patterns} | sort | xargs"));
        assert_eq!(found, "acme.identity bank.identity city.identity value");
    }
}

pub(super) fn has_secret(text: &str) -> bool {
    text.contains(MARKER) || text.contains("AGE-SECRET-KEY-1") || text.contains("AGE-SECRET-KEY-PQ-1")
}
