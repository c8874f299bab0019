//! Identity files, openings and vault files. The fixture was made with `age-keygen`, `age` and `sha256sum`, and its
//! folder `post-quantum` with those of age 1.3.1.

use std::fmt;
use std::fs::{self, Permissions};
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use proptest::prelude::*;
use quipu_archive::{Backend, StoredObject};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::Namespace;
use tempfile::tempdir;

use crate::private::identity::SECRET_PREFIX;
use crate::private::opening::{Opening, QualifiedKey, sha256};
use crate::private::recipient::{Recipient, is_classic_file};
use crate::private::{Identity, MAX_KEY_BYTES, MAX_READERS, MAX_VALUE_BYTES, PrivateError, PrivateNamespace, Vault};

const READER: &str = "Mühle & Co/1";
const NETWORK: NetworkId = NetworkId(Hash::from_bytes([7; 32]));

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/private-format-1").join(name)
}

fn key(key: &str) -> QualifiedKey {
    QualifiedKey::new(NETWORK, &Namespace::new("prices").unwrap(), key).unwrap()
}

fn load_identity(text: impl AsRef<[u8]>) -> Result<Identity, PrivateError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    Identity::load(file.path())
}

fn identity() -> Identity {
    load_identity(fs::read(fixture("identity")).unwrap()).unwrap()
}

fn recipient(identity: &Identity) -> Recipient {
    Recipient::parse(identity.recipient().as_bytes()).unwrap()
}

fn vault(dir: &Path) -> Vault {
    Vault::open(dir.to_str().unwrap()).unwrap()
}

async fn store(vault: &Vault, key: &QualifiedKey, value: &[u8]) -> String {
    let readers = vec![(READER.to_owned(), recipient(&identity()))];
    vault.store(key, Opening::new(key, [1; 32], value), readers).await.unwrap()
}

async fn load(vault: &Vault, key: &QualifiedKey, hash: &str) -> Result<Vec<u8>, &'static str> {
    let loaded = vault.load(key, hash, READER, &identity()).await;
    Ok(loaded.map_err(|error| error.code())?.0.value().to_vec())
}

/// Compiles only if the futures can be spawned.
fn _futures_are_send(values: PrivateNamespace, vault: Vault, identity: Identity) {
    tokio::spawn(async move {
        values.publish(&identity, false).await?;
        values.put(&vault, &identity, "k", b"", &[]).await?;
        values.share(&vault, &identity, "k", "b").await?;
        values.disclose(&vault, &identity, "k", None).await?;
        values.erase(&vault, "k").await?;
        values.sync(&vault, &identity, None, |_, _| {}).await
    });
}

#[tokio::test]
async fn format_1_is_read_and_written_unchanged() {
    let key = key("order/17");
    let value = b"412.50\n";
    let stored = fs::read(fixture("opening")).unwrap();
    assert_eq!(**Opening::new(&key, [1; 32], value).bytes, stored);
    assert_eq!(load(&vault(&fixture("vault")), &key, &sha256(stored)).await, Ok(value.to_vec()));
}

#[tokio::test]
async fn a_post_quantum_identity_and_file_of_age_are_read() {
    let text = fs::read_to_string(fixture("post-quantum/identity")).unwrap();
    let hybrid = load_identity(&text).unwrap();
    assert!(hybrid.is_post_quantum() && text.contains(&format!("# public key: {}\n", hybrid.recipient())));
    let key = key("order/17");
    let hash = sha256(fs::read(fixture("opening")).unwrap());
    let hybrid_vault = vault(&fixture("post-quantum/vault"));
    let (opening, file) = hybrid_vault.load(&key, &hash, READER, &hybrid).await.unwrap();
    assert_eq!(opening.value(), b"412.50\n");
    assert!(identity().decrypt(&file).is_none());

    let name = key.file_name(&hash, READER);
    assert!(!hybrid_vault.may_be_classic(name.clone()).await.unwrap());
    assert!(vault(&fixture("vault")).may_be_classic(name).await.unwrap());
    let ours = recipient(&hybrid).encrypt(b"1").unwrap();
    assert!(!is_classic_file(&ours) && hybrid.decrypt(&ours).is_some());
}

#[test]
fn a_post_quantum_recipient_has_one_form_and_fits_a_put_with_all_readers() {
    let text = load_identity(fs::read(fixture("post-quantum/identity")).unwrap()).unwrap().recipient();
    assert!(Recipient::parse(text.as_bytes()).unwrap().is_post_quantum());
    for other in [text.to_uppercase(), format!("{text}\n"), text[..1958].to_owned(), text.replacen("pq1", "", 1)] {
        assert!(Recipient::parse(other.as_bytes()).is_none());
    }
    // A put repeats each reader's recipient in a condition.
    assert!(MAX_READERS * text.len() < quipu_ledger::limits::MAX_TRANSACTION_BYTES / 2);
}

#[tokio::test]
async fn values_are_read_up_to_the_limit() {
    let dir = tempdir().unwrap();
    let key = key(&"k".repeat(MAX_KEY_BYTES));
    let limited = vault(dir.path()).with_value_limit(100);
    let vault = vault(dir.path());
    for size in [0, 100, 101, MAX_VALUE_BYTES] {
        let value = vec![0xff; size];
        let hash = store(&vault, &key, &value).await;
        assert!(load(&vault, &key, &hash).await == Ok(value), "{size}");
        assert_eq!(load(&limited, &key, &hash).await.err(), (size > 100).then_some("value_too_large"));
    }
}

#[tokio::test]
async fn a_file_counts_only_for_its_own_key_and_version() {
    let dir = tempdir().unwrap();
    let other = key("other");
    let key = key("k");
    let vault = vault(dir.path());
    let first = store(&vault, &key, b"1").await;
    let second = store(&vault, &key, b"2").await;
    let path = |key: &QualifiedKey, hash: &str| dir.path().join(key.file_name(hash, READER));
    assert_eq!(load(&vault, &other, &first).await, Err("not_in_vault"));
    fs::copy(path(&key, &first), path(&key, &second)).unwrap();
    fs::copy(path(&key, &first), path(&other, &first)).unwrap();
    fs::create_dir(path(&other, &second)).unwrap();
    for (key, hash) in [(&key, &second), (&other, &first), (&other, &second)] {
        assert_eq!(load(&vault, key, hash).await, Err("mismatch"));
    }
}

#[tokio::test]
async fn a_purge_deletes_all_versions_and_temporary_files_of_one_key() {
    /// Notes the name of the temporary file into which it is read, and then fails.
    struct Interrupted<'a>(&'a Path, PathBuf);
    impl Read for Interrupted<'_> {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            self.1 = self.0.read_dir()?.next().unwrap()?.path();
            Err(io::ErrorKind::BrokenPipe.into())
        }
    }
    let dir = tempdir().unwrap();
    let other = key("k2");
    let key = key("k");
    let vault = vault(dir.path());
    let mut upload = Interrupted(dir.path(), PathBuf::new());
    let backend = quipu_archive::directory_backend(dir.path());
    backend.write(&key.file_name(&sha256(""), READER), &mut upload).unwrap_err();
    fs::write(upload.1, "left by a kill").unwrap();
    store(&vault, &key, b"1").await;
    store(&vault, &key, b"2").await;
    let kept = other.file_name(&store(&vault, &other, b"1").await, READER);
    // A link to itself has no metadata, like a file in a directory that lacks the search permission.
    let unreadable = key.file_name(&sha256("3"), READER);
    std::os::unix::fs::symlink(&unreadable, dir.path().join(&unreadable)).unwrap();
    assert_eq!(vault.purge(key.file_prefix()).await.unwrap(), 4);
    assert_eq!(vault.list(String::new()).await.unwrap(), [kept].into());
}

#[tokio::test]
async fn a_file_that_cannot_be_deleted_does_not_protect_the_others() {
    /// Has the files `a` and `b` under every prefix, and refuses to delete an `a`.
    #[derive(Default)]
    struct Sticky(Mutex<Vec<String>>);
    impl fmt::Display for Sticky {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("sticky")
        }
    }
    impl Backend for Sticky {
        fn list(&self, prefix: &str) -> io::Result<Vec<StoredObject>> {
            let names = ["a", "b"].map(|end| format!("{prefix}.{end}"));
            Ok(names.map(|name| StoredObject { name, bytes: 1 }).into())
        }
        fn delete(&self, name: &str) -> io::Result<()> {
            if name.ends_with('a') {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            self.0.lock().push(name.into());
            Ok(())
        }
        fn read(&self, _: &str, _: Range<u64>) -> io::Result<Vec<u8>> {
            unreachable!()
        }
        fn read_tail(&self, _: &str, _: u64) -> io::Result<(Vec<u8>, u64)> {
            unreachable!()
        }
        fn write(&self, _: &str, _: &mut dyn Read) -> io::Result<()> {
            unreachable!()
        }
    }
    let backend = Arc::new(Sticky::default());
    let error = Vault::new(backend.clone()).purge(key("k").file_prefix()).await.unwrap_err();
    assert!(error.to_string().contains(".a remains"), "{error}");
    assert!(error.to_string().contains("refused 2 requests"), "{error}");
    assert_eq!(backend.0.lock().len(), 2);
}

#[test]
fn rotation_keeps_the_old_keys_of_an_edited_file() {
    let dir = tempdir().unwrap();
    let path = dir.path().join("identity");
    let old = Identity::create(&path).unwrap();
    assert!(Identity::create(&path).is_err());
    let edited = fs::read_to_string(&path).unwrap().trim().replace('\n', "\r\n\r\n");
    fs::write(&path, format!("\u{feff}{edited}")).unwrap();
    let new = Identity::rotate(&path).unwrap();
    assert!(new.decrypt(&recipient(&old).encrypt(b"1").unwrap()).is_some());
    assert!(old.decrypt(&recipient(&new).encrypt(b"1").unwrap()).is_none());
    fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
    assert!(Identity::load(&path).unwrap_err().to_string().contains("chmod 600"));
}

#[test]
fn secrets_are_not_shown() {
    let dir = tempdir().unwrap();
    for file in ["identity", "post-quantum/identity"] {
        let text = fs::read_to_string(fixture(file)).unwrap();
        let secret = text.lines().last().unwrap();
        let errors = [
            Identity::load(secret.as_ref()).unwrap_err(),
            Identity::load(secret.to_lowercase().as_ref()).unwrap_err(),
            Identity::create(&dir.path().join(secret)).unwrap_err(),
            load_identity(format!("{secret}x")).unwrap_err(),
            Vault::open(secret).unwrap_err(),
        ];
        let shown = format!("{errors:?} {:?}", load_identity(&text).unwrap());
        assert!(!shown.to_uppercase().contains(SECRET_PREFIX));
    }
    assert_eq!(format!("{:?}", Opening::new(&key("k"), [1; 32], b"1")), "<private>");
}

#[test]
#[expect(deprecated, reason = "this tests X25519 recipients")]
fn a_recipient_of_low_order_is_refused() {
    // The points 0, 1 and p - 1.
    for text in [
        "age1qqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqq5cu47z",
        "age1qyqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqj7vrya",
        "age1anlllllllllllllllllllllllllllllllllllllllllllllllals4n2t7m",
    ] {
        assert!(text.parse::<age::x25519::Recipient>().is_ok());
        assert!(Recipient::parse(text.as_bytes()).is_none());
    }
}

#[test]
#[expect(deprecated, reason = "the fixture has an X25519 key")]
fn a_file_with_a_long_header_is_refused() {
    let recipient: age::x25519::Recipient = identity().recipient().parse().unwrap();
    for (stanzas, is_read) in [(2, true), (50, false)] {
        let encryptor = age::Encryptor::with_recipients((0..stanzas).map(|_| &recipient as _)).unwrap();
        let file = encryptor.wrap_output(Vec::new()).unwrap().finish().unwrap();
        assert_eq!(identity().decrypt(&file).is_some(), is_read);
    }
}

proptest! {
    #[test]
    fn any_value_is_read_back_and_any_damage_is_noticed(
        name in "[^.](?s:.{0,20})", value: Vec<u8>, salt: [u8; 32], place: prop::sample::Index, flip in 1_u8..,
    ) {
        let key = key(&name);
        let identity = identity();
        let opening = Opening::new(&key, salt, &value);
        let hash = sha256(&*opening.bytes);
        let open = |file: &[u8]| Some(Opening::verify(identity.decrypt(file)?, &key, &hash)?.value().to_vec());
        let mut file = recipient(&identity).encrypt(&opening.bytes).unwrap();
        prop_assert_eq!(open(&file), Some(value));
        prop_assert_eq!(open(&file[..place.index(file.len())]), None);
        *place.get_mut(&mut file) ^= flip;
        prop_assert_eq!(open(&file), None);
    }

    #[test]
    fn malformed_input_is_refused(
        text in "(age1|AGE-SECRET-KEY-1|quipu-private 1 |#)?(?s:.{0,80})", name in "|\\..{0,9}|é{508}k",
    ) {
        prop_assert!(load_identity(&text).is_err());
        prop_assert!(Recipient::parse(text.as_bytes()).is_none());
        prop_assert!(Opening::verify(text.clone().into_bytes().into(), &key("k"), &sha256(&text)).is_none());
        prop_assert!(QualifiedKey::new(NETWORK, &Namespace::new("prices").unwrap(), &name).is_err());
    }
}
