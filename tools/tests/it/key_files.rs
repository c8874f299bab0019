//! Key files from other tools, and with the modes that secret stores give them, on the command line.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use crate::run::Rows as _;
use crate::run::daemon::{daemon, free_address};
use crate::run::network::Network;
use crate::run::{CommandOutput, assert_has, command, quipu, said, text, words};
use crate::site::Site;

fn openssl(dir: &Path, arguments: &str) {
    said(Command::new("openssl").args(arguments.split(' ')).current_dir(dir)).expect(0);
}

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// Creates `NAME.key`, and its public key as `NAME.pem` and `NAME.hex`. Returns the public key.
fn generate(dir: &Path, name: &str) -> String {
    let key = quipu(dir, &["key", "generate", &format!("{name}.key")]).expect(0).out;
    fs::write(dir.join(format!("{name}.hex")), &key).unwrap();
    openssl(dir, &format!("pkey -in {name}.key -pubout -out {name}.pem"));
    key.trim().to_owned()
}

#[test]
fn an_organisation_is_described_with_public_key_files() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let keys = [generate(dir, "admin"), generate(dir, "clerk")];
    let organisation = |administrator: &str| {
        let words = ["genesis", "organisation", "acme", "--out", "acme.toml"];
        let keys = ["--administrator", administrator, "--member", "clerk=clerk.hex:writer"];
        quipu(dir, &[&words[..], &keys].concat())
    };
    let ssh = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5 user@host";
    fs::write(dir.join("id_ed25519.pub"), ssh).unwrap();
    for argument in ["id_ed25519.pub", ssh] {
        let error = organisation(argument).expect(1).err;
        assert!(error.contains("OpenSSH format"), "{error}");
    }
    organisation("admin.pem").expect(0);
    let written = fs::read_to_string(dir.join("acme.toml")).unwrap();
    assert!(keys.iter().all(|key| written.contains(key)), "{written}");
    assert_eq!(quipu(dir, &["key", "show", "admin.pem"]).expect(0).out.trim(), keys[0]);
}

#[test]
fn a_network_works_with_public_key_files_and_group_readable_keys() {
    let network = Network::up(1);
    let dir = network.dir();
    generate(dir, "old");
    generate(dir, "new");
    network.ok("member add clerk old.pem --role writer");
    network.ok("member rotate clerk new.hex");
    chmod(&dir.join("new.key"), 0o440);
    network.ok("tx put a 1 --key new.key");

    a_key_comes_from_a_pipe(&network);

    openssl(dir, "pkey -in node1/node.key -pubout -out node1.pem");
    let nodes = network.ok("node list");
    let contact = format!("node1.pem@{}", text(&nodes["nodes"][0]["address"]));
    network.quipu(&["get", "a", "--contact", &contact]).expect(0);
    network.ok(&format!("verify {contact} --genesis genesis.toml --key new.key"));

    network.down();
    openssl(dir, "req -x509 -subj /CN=test -key old.key -out node1/tls.pem");
    let config = fs::read_to_string(dir.join("node1/node.toml")).unwrap();
    let tls = "[http.tls]\ncertificate = \"tls.pem\"\nkey = \"../old.key\"\n";
    fs::write(dir.join("node1/node.toml"), format!("{config}\n{tls}")).unwrap();
    let verdict = |check: &str| {
        let report = network.run("doctor node1").json();
        let found = report["checks"].rows().iter().find(|found| found["check"] == check);
        found.map(|found| text(&found["verdict"]))
    };
    chmod(&dir.join("node1/node.key"), 0o660);
    chmod(&dir.join("old.key"), 0o644);
    assert_eq!(verdict("TLS key").as_deref(), Some("doubtful"));
    chmod(&dir.join("node1/node.key"), 0o664);
    assert_eq!(verdict("configuration").as_deref(), Some("wrong"));
}

fn a_key_comes_from_a_pipe(network: &Network) {
    let piped = |line: &str| {
        let (reader, mut writer) = std::io::pipe().unwrap();
        std::io::copy(&mut fs::File::open(network.path("new.key")).unwrap(), &mut writer).unwrap();
        drop(writer);
        said(network.command(&words(line)).stdin(reader))
    };
    piped("tx put piped 1 --key /dev/stdin --connect-key /dev/fd/0").expect(0);
    assert_ne!(piped("tx put piped --value-file - --key /dev/stdin").code, Some(0));
    let token = piped("gateway token add app --dir gateway --key /dev/stdin --namespace * --access read");
    assert_has(&token.expect(2).err, "pipe");
}

#[test]
fn a_secret_key_in_the_wrong_place_is_not_printed() {
    const SECRET: &str = "0123456789ABCDEF";
    let dir = tempfile::tempdir().unwrap();
    let pem = format!("-----BEGIN OPENSSH PRIVATE KEY-----\nAAAA\n{SECRET}\n-----END OPENSSH PRIVATE KEY-----\n");
    let age = format!("AGE-SECRET-KEY-PQ-1{SECRET}");
    let seed = SECRET.repeat(4);
    let check = |output: CommandOutput| {
        assert_ne!(output.code, Some(0));
        assert!(!output.out.contains(SECRET) && !output.err.contains(SECRET), "{}", output.err);
    };
    for secret in [pem.as_str(), &age, &seed] {
        check(quipu(dir.path(), &["key", "show", secret]));
        check(quipu(dir.path(), &["key", "agent", secret]));
        check(daemon(dir.path(), &["run", secret]));
        check(said(command(dir.path(), &["get", "a"]).env("QUIPU_NETWORK", secret)));
    }
    check(quipu(dir.path(), &["key", "generate", &age]));
    check(said(command(dir.path(), &words("get a --output json")).env("QUIPU_NETWORK", &pem)));
    check(daemon(dir.path(), &["run", "--dir", &age]));
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_passphrase_comes_from_a_file_and_an_argument_draws_a_warning() {
        let mut site = Site::new();
        site.write("secret", "hemp\n");
        site.init("a", &free_address(), &["--passphrase-file", "secret"]);
        site.found();
        fs::copy(site.path("genesis.toml"), site.path("a/genesis.toml")).unwrap();
        let check = daemon(site.dir(), &words("config check --dir a --passphrase=hemp")).expect(0);
        assert!(check.err.contains("warning: other users can see"), "{}", check.err);

        let doctor = |line| said(command(site.dir(), &words(line)).env("QUIPU_NODE_PASSPHRASE", "other"));
        let from_file = doctor("doctor a --passphrase-file secret");
        assert!(from_file.out.contains("a node of network 'site'"), "{}", from_file.out);
        assert!(!from_file.err.contains("warning"), "{}", from_file.err);
        let from_argument = doctor("doctor a --passphrase flax");
        assert!(from_argument.out.contains("wrong passphrase"), "{}", from_argument.out);
        assert!(from_argument.err.contains("--passphrase-file") && !from_argument.err.contains("flax"));

        let restore = "backup restore x y --name y --genesis z --address 127.0.0.1:9 --passphrase-file absent";
        assert_eq!(site.run(restore).expect(1).error().0, "passphrase");
    }
}
