//! Settings and sections of `node.toml` that are not fields of [`ConfigFile`].
//!
//! Outside code can build a `ConfigFile`, so it cannot gain fields. New top-level entries go into [`ExtraSections`].

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use quipu_consensus::engine::EngineKind;
use quipu_crypto::key::PublicKey;
use serde::{Deserialize, Serialize};
use toml::Spanned;
use toml::de::{DeTable, Deserializer};

use super::invalid::{InvalidSetting, SyntaxError, check_range};
use super::{AccessLogConfig, ArchiveConfig, ConfigFile, IndexConfig, TcpConfig, Timing};
use crate::config::Proxy;

/// The name of each field of [`ExtraSections`].
const SECTIONS: &[&str] = &["engine", "cores", "deny", "timing", "tcp", "proxy", "index", "archive", "access_log"];
const READABLE_BY_OTHERS: u32 = 0o004;

/// The top-level entries of `node.toml` that [`ConfigFile`] does not have. Each is optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ExtraSections {
    /// The protocol by which this node elects a leader: `raft` or `paxos`. Paxos also keeps a leader when only some
    /// links between the nodes work. Nodes with different engines work together, so a network can change engines one
    /// restart at a time. If the genesis has `engine = "bft"`, the node runs `bft` instead of `raft`, and `paxos` is an
    /// error.
    pub engine: EngineKind,
    /// Number of cores that the node plans for, up to 1024. It sizes all thread pools: those of signatures, execution,
    /// RocksDB, the network and HTTP. 0 takes the cores of the machine, or the CPU limit of the node's cgroup if that is lower.
    pub(crate) cores: u16,
    /// Keys of nodes with which this node has no connection, as shown by `quipu node list`; at most 256. A denied voter
    /// counts as down. A reload applies the list.
    #[serde(with = "super::deny", skip_serializing_if = "Vec::is_empty")]
    pub deny: Vec<PublicKey>,
    /// Election and heartbeat times.
    pub timing: Timing,
    /// Tunnels through TCP.
    pub tcp: TcpConfig,
    /// Reverse proxies in front of the HTTP API.
    pub proxy: Proxy,
    /// The key index.
    pub index: IndexConfig,
    /// The archive of old blocks, if the node has one.
    pub archive: Option<ArchiveConfig>,
    /// The access log, if the node keeps one.
    pub access_log: Option<AccessLogConfig>,
}

impl ExtraSections {
    pub(super) fn check(&self, dir: &Path) -> Result<(), InvalidSetting> {
        check_range("cores", self.cores.into(), 0..=1024)?;
        self.timing.check()?;
        self.proxy.check()?;
        self.archive.iter().try_for_each(|archive| archive.check(dir))
    }

    /// Messages about valid settings that do not suit the machine, or the mode of the file `path` that has them.
    pub(crate) fn warnings(&self, path: &Path) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Ok(available) = std::thread::available_parallelism()
            && usize::from(self.cores) > available.get()
        {
            warnings.push(format!(
                "cores is {}, but this process can use only {available}; the surplus threads cost CPU time and memory, \
                 so set it to 0",
                self.cores
            ));
        }
        if self.tcp.has_credentials() && path.metadata().is_ok_and(|file| file.mode() & READABLE_BY_OTHERS != 0) {
            let path = path.display();
            warnings.push(format!("other users can read the password in tcp.proxy; run `chmod 640 {path}`"));
        }
        warnings
    }
}

/// Parses the text of `node.toml`. An error message quotes the offending line.
pub(super) fn parse(text: &str) -> Result<(ConfigFile, ExtraSections), SyntaxError> {
    let located = |mut error: toml::de::Error| {
        error.set_input(Some(&mask_secrets(text)));
        let offset = error.span().map_or(0, |span| span.start);
        SyntaxError::Toml { error: Box::new(error), cause: super::text::probable_cause(text, offset) }
    };
    let mut base = DeTable::parse(text).map_err(located)?;
    let moved = SECTIONS.iter().filter_map(|name| base.get_mut().remove_entry(*name));
    let extra = Spanned::new(0..0, moved.collect::<DeTable<'_>>());
    let base = ConfigFile::deserialize(Deserializer::from(base)).map_err(located)?;
    let extra = ExtraSections::deserialize(Deserializer::from(extra)).map_err(located)?;
    Ok((base, extra))
}

/// Overwrites the values that may be credentials, and keeps all offsets. Only `tcp.proxy` takes one, so an S3 key that is
/// pasted into the file is an error, whose line would be quoted in the log.
fn mask_secrets(text: &str) -> String {
    let mut is_in_tcp = false;
    let mask = |line: &str| {
        if line.trim_start().starts_with('[') {
            is_in_tcp = line.contains("tcp");
        }
        let Some((name, value)) = line.split_once('=') else { return line.to_owned() };
        let lower = name.to_ascii_lowercase();
        let has_any = |words: &[&str]| words.iter().any(|word| lower.contains(word));
        let may_be_proxy = (is_in_tcp || has_any(&["tcp", "proxy"])) && !has_any(&["listen", "routes", "proxy.", "\""]);
        if may_be_proxy || has_any(&["secret", "token", "password"]) {
            return format!("{name}={}", "*".repeat(value.len()));
        }
        line.to_owned()
    };
    text.split('\n').map(mask).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTEN: &str = "listen = \"127.0.0.1:7400\"\n";

    #[test]
    fn every_extra_section_is_read_from_the_file() {
        let sections = toml::to_string(&ExtraSections::default()).unwrap();
        assert_eq!(parse(&format!("{LISTEN}{sections}")).unwrap(), parse(LISTEN).unwrap());
        let (_, extra) = parse(&format!("{LISTEN}[timing]\nelection_ms = 1500\n")).unwrap();
        assert_eq!(extra.timing.election_ms, 1500);
    }

    #[test]
    fn the_engine_is_raft_unless_the_top_level_names_another() {
        let engine = |rest: &str| parse(&format!("{LISTEN}{rest}\n")).map(|(_, extra)| extra.engine);
        assert_eq!(engine("").unwrap(), EngineKind::Raft);
        assert_eq!(engine("engine = 'raft'").unwrap(), EngineKind::Raft);
        assert_eq!(engine("engine = 'paxos'").unwrap(), EngineKind::Paxos);
        for (wrong, advice) in [
            ("engine = 'Paxos'", "`raft`, `paxos`, `bft`"),
            ("engine = paxos", "engine = \"paxos\""),
            ("Engine = 'paxos'", "engine = \"paxos\""),
            ("engine = 2", "engine = \"paxos\""),
            ("[operations]\nengine = 'paxos'", "above the first [section]"),
        ] {
            let error = engine(wrong).unwrap_err().to_string();
            assert!(error.contains("line ") && error.contains(advice), "{error}");
        }
    }

    #[test]
    fn surplus_cores_and_a_password_that_others_can_read_draw_warnings() {
        use std::os::unix::fs::PermissionsExt as _;
        let file = tempfile::NamedTempFile::new().unwrap();
        let warnings = |rest: &str, mode| {
            file.as_file().set_permissions(std::fs::Permissions::from_mode(mode)).unwrap();
            parse(&format!("{LISTEN}{rest}\n")).unwrap().1.warnings(file.path()).join("\n")
        };
        assert!(warnings("cores = 1024", 0o644).starts_with("cores is 1024, but"));
        assert!(warnings("tcp.proxy = 'http://u:p@proxy:1'", 0o644).contains("chmod 640"));
        assert_eq!(warnings("tcp.proxy = 'http://u:p@proxy:1'", 0o640), "");
        assert_eq!(warnings("cores = 1\ntcp.proxy = 'http://proxy:1'", 0o644), "");
    }

    #[test]
    fn cores_are_a_whole_number_up_to_1024_at_the_top_level() {
        let check = |rest: &str| {
            let (_, extra) = parse(&format!("{LISTEN}{rest}\n")).map_err(|error| error.to_string())?;
            extra.check(Path::new("")).map(|()| extra.cores).map_err(|error| error.to_string())
        };
        assert_eq!(["", "cores = 1024"].map(check), [Ok(0), Ok(1024)]);
        assert!(check("cores = 1025").unwrap_err().contains("between 0 and 1024"));
        for wrong in ["cores = -1", "cores = 1.5", "cores = '8'", "[execution]\ncores = 8"] {
            assert!(check(wrong).unwrap_err().contains("above the first [section]"), "{wrong}");
        }
    }

    #[test]
    fn an_error_in_either_part_names_its_line() {
        for wrong in ["[timing]\nelection = 1\n", "[memory]\ncache = 1\n"] {
            let error = parse(&format!("{LISTEN}{wrong}")).unwrap_err().to_string();
            assert!(error.contains("line 3") && error.contains("unknown field"), "{error}");
        }
    }

    #[test]
    fn an_error_does_not_quote_a_secret_in_the_archive_section() {
        for wrong in ["s3_secret_key = 'hunter2'", "AWS_SECRET_ACCESS_KEY=hunter2ä"] {
            let error = parse(&format!("{LISTEN}[archive]\n{wrong}\n")).unwrap_err().to_string();
            assert!(error.contains("line 3") && !error.contains("hunter2"), "{error}");
        }
    }

    proptest::proptest! {
        #[test]
        fn deny_takes_keys_in_either_case_and_nothing_else(key in "[0-9a-fA-F]{63,65}|[ -&(-~é]{0,70}", count in 1..300_usize) {
            match parse(&format!("{LISTEN}deny = [{}]\n", format!("'{key}',").repeat(count))) {
                Ok((_, extra)) => assert!(count <= 256 && extra.deny == vec![key.to_lowercase().parse().unwrap(); count]),
                Err(error) => {
                    assert!(count > 256 || key.to_lowercase().parse::<PublicKey>().is_err());
                    assert!(error.to_string().contains("line 2"), "{error}");
                }
            }
        }

        #[test]
        fn any_timing_is_refused_or_gives_usable_engine_settings(election in 0..20_000_u64, heartbeat in 0..4_000_u64) {
            let text = format!("{LISTEN}[timing]\nelection_ms = {election}\nheartbeat_ms = {heartbeat}\n");
            let (_, extra) = parse(&text).unwrap();
            if extra.check(Path::new("")).is_ok() {
                let engine = extra.timing.engine_settings();
                assert!(engine.heartbeat_ms > 0 && engine.election_min_ms >= engine.heartbeat_ms.saturating_mul(4));
                assert!(engine.election_min_ms < engine.election_max_ms && engine.election_max_ms < engine.stall_ms);
            }
        }
    }
}
