//! The agent protocol against scripted responses. The command line's tests use a real agent.

use std::os::unix::net::UnixListener;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use proptest::collection::vec;
use proptest::prelude::*;
use quipu_crypto::key::SecretKey;

use super::*;

fn secret() -> SecretKey {
    SecretKey::from_seed([1; 32])
}

fn blob(key_type: &[u8], bytes: &[u8]) -> Vec<u8> {
    string(&[string(key_type), string(bytes)].concat())
}

fn signature_response(key_type: &[u8], signature: &[u8]) -> Vec<u8> {
    [vec![SIGN_RESPONSE], blob(key_type, signature)].concat()
}

/// Signs with an agent that reads the request, sends `bytes` and hangs up.
fn sign_against(bytes: &[u8]) -> Result<Signature, SignerError> {
    let dir = tempfile::tempdir().unwrap();
    let agent = SshAgent::at(dir.path().join("agent"));
    let public = secret().public();
    let listener = UnixListener::bind(&agent.socket).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (mut stream, _) = listener.accept().unwrap();
            stream.read_exact(&mut [0; 100]).unwrap();
            stream.write_all(bytes).unwrap();
        });
        AgentKey { agent, public, is_certified: false }.sign_hash(&Hash::ZERO)
    })
}

#[test]
fn only_a_whole_and_valid_signature_is_returned() {
    let valid = secret().sign(&Hash::ZERO);
    let response = string(&signature_response(KEY_TYPE, valid.as_bytes()));
    assert_eq!(sign_against(&response), Ok(valid));
    for (bytes, expected) in [
        (string(&[FAILURE]), "refused"),
        (string(&signature_response(KEY_TYPE, &[7; 64])), "invalid signature"),
        (string(&signature_response(b"ssh-rsa", valid.as_bytes())), "malformed"),
        (string(&[]), "malformed"),
        (response[..20].to_vec(), "closed the connection"),
        (vec![0, 4, 0, 0], "closed the connection"),
        (vec![0, 4, 0, 1], "exceeds the limit"),
    ] {
        let error = sign_against(&bytes).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_silent_agent_times_out_also_when_its_backlog_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let agent = SshAgent::at(dir.path().join("agent"));
    assert_eq!(agent.identities().unwrap_err().kind(), SignerErrorKind::Unreachable);
    let listener = Socket::new(Domain::UNIX, Type::STREAM, None).unwrap();
    listener.bind(&SockAddr::unix(&agent.socket).unwrap()).unwrap();
    listener.listen(0).unwrap();
    for millis in [20, 20, 20, 0] {
        let agent = agent.clone().with_timeout(Duration::from_millis(millis));
        assert_eq!(agent.identities().unwrap_err().kind(), SignerErrorKind::TimedOut);
    }
}

#[test]
fn no_key_signs_a_hash_as_a_handshake() {
    let dir = tempfile::tempdir().unwrap();
    let agent = SshAgent::at(dir.path().join("agent"));
    let public = secret().public();
    for key in [&AgentKey { agent, public, is_certified: false } as &dyn KeySigner, &secret()] {
        for message in [&[b' '; 32][..], &[b' '; 63], &[0; 130]] {
            assert_eq!(key.sign_handshake(message).unwrap_err().kind(), SignerErrorKind::NotAHandshake);
        }
    }
}

/// An agent that refuses every signature, and counts the requests for one.
struct Refusing {
    agent: SshAgent,
    asked: Arc<AtomicUsize>,
    is_locked: Arc<AtomicBool>,
    _dir: tempfile::TempDir,
}

impl Refusing {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let agent = SshAgent::at(dir.path().join("agent"));
        let asked = Arc::new(AtomicUsize::new(0));
        let is_locked = Arc::new(AtomicBool::new(false));
        let listener = UnixListener::bind(&agent.socket).unwrap();
        let count = asked.clone();
        let locked = is_locked.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut length = [0; 4];
                stream.read_exact(&mut length).unwrap();
                let mut request = vec![0; u32::from_be_bytes(length) as usize];
                stream.read_exact(&mut request).unwrap();
                let key = blob(KEY_TYPE, secret().public().as_bytes());
                let response = match request[0] {
                    REQUEST_IDENTITIES if locked.load(SeqCst) => vec![IDENTITIES_ANSWER, 0, 0, 0, 0],
                    REQUEST_IDENTITIES => [vec![IDENTITIES_ANSWER, 0, 0, 0, 1], key, string(b"")].concat(),
                    _ => {
                        count.fetch_add(1, SeqCst);
                        vec![FAILURE]
                    }
                };
                stream.write_all(&string(&response)).unwrap();
            }
        });
        Self { agent, asked, is_locked, _dir: dir }
    }
}

#[test]
fn one_of_many_handshakes_reaches_an_agent_that_declines() {
    let refusing = Refusing::start();
    let key = refusing.agent.key(secret().public()).unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                assert_eq!(key.sign_handshake(&[b' '; 130]).unwrap_err().kind(), SignerErrorKind::Refused);
            });
        }
    });
    assert_eq!(refusing.asked.load(SeqCst), 1);
    // By default, each transaction is a decision of its own.
    key.sign_hash(&Hash::ZERO).unwrap_err();
    assert_eq!((refusing.asked.load(SeqCst), refusing.agent.final_refusal()), (2, None));
}

#[test]
fn a_refusal_is_final_for_all_keys_unless_the_agent_was_locked() {
    let refusing = Refusing::start();
    let agent = refusing.agent.clone().with_final_refusal();
    let [first, second] = [(); 2].map(|()| agent.key(secret().public()).unwrap());
    refusing.is_locked.store(true, SeqCst);
    first.sign_hash(&Hash::ZERO).unwrap_err();
    assert_eq!(agent.final_refusal(), None);
    refusing.is_locked.store(false, SeqCst);
    let declined = first.sign_hash(&Hash::ZERO).err();
    agent.failure.lock().unwrap().as_mut().unwrap().0 -= PAUSE;
    assert_eq!(second.sign_hash(&Hash::ZERO).err(), declined);
    assert_eq!(second.sign_handshake(&[b' '; 130]).err(), declined);
    assert_eq!((refusing.asked.load(SeqCst), agent.final_refusal()), (2, declined));
}

proptest! {
    #[test]
    fn a_list_is_read_only_if_it_is_whole(
        keys in vec((any::<[u8; 32]>(), "(sk-)?ssh-ed25519", ".{0,9}"), 0..4),
        index: prop::sample::Index,
        byte: u8,
    ) {
        let mut response = vec![IDENTITIES_ANSWER, 0, 0, 0, u8::try_from(keys.len()).unwrap()];
        let mut expected = Vec::new();
        for (key, key_type, comment) in keys {
            response.extend([blob(key_type.as_bytes(), &key), string(comment.as_bytes())].concat());
            let blob = [string(key_type.as_bytes()), string(&key)].concat();
            let key = (key_type == "ssh-ed25519").then_some(PublicKey::from_bytes(key));
            expected.push(AgentIdentity { key, key_type, comment, blob });
        }
        prop_assert_eq!(parse_identities(&response), Some(expected));
        prop_assert_eq!(parse_identities(&response[..index.index(response.len())]), None);
        prop_assert_eq!(parse_identities(&[&response[..], &[byte]].concat()), None);
        // A false count or length must neither panic nor allocate for what is not there.
        *index.get_mut(&mut response) = byte;
        prop_assert!(parse_identities(&response).is_none_or(|list| list.len() < response.len()));
    }

    #[test]
    fn a_signature_has_one_encoding(index: prop::sample::Index, byte: u8, tail in vec(any::<u8>(), 0..2)) {
        let mut response = [signature_response(KEY_TYPE, &[7; 64]), tail].concat();
        *index.get_mut(&mut response) = byte;
        if let Some(signature) = parse_signature(&response) {
            prop_assert_eq!(signature_response(KEY_TYPE, signature.as_bytes()), response);
        }
    }
}
