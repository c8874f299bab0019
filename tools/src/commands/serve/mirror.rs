//! `quipu mirror`: copies the chain into PostgreSQL or SQLite.

pub(super) mod metrics;
mod report;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use quipu_ledger::display::escape_inline;
use quipu_mirror::{FollowError, MirrorError, MirrorOptions, Target, VerifyError};
use quipu_node::server::Shutdown;

use self::report::Reporter;
use super::metrics::serve_metrics;
use super::signals::handle_signals;
use crate::args::GlobalArgs;
use crate::args::archive::S3Args;
use crate::error::{CliError, ExitKind};
use crate::output::{Output, unoptimised};
use crate::session::READ_TIMEOUT;
use crate::session::archive::ArchiveAccess;
use crate::session::keys::until_declined;
use crate::session::ledgers::LedgerArgs;

/// How long the mirror retries without progress, unless `--timeout` is given.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const QUORUM_HINT: &str = "a majority of the voters (with BFT, two thirds) must be running; see `quipu network status`";

#[derive(Args, Debug)]
pub(crate) struct Mirror {
    /// An SQLite file, which is created if it is missing, or `postgres://USER@HOST/DB` without a password.
    #[arg(value_name = "FILE|URL")]
    pub(crate) target: OsString,
    /// The PostgreSQL schema for the tables (default: quipu).
    #[arg(long, value_name = "NAME")]
    schema: Option<String>,
    /// A file whose first line is the PostgreSQL password (default: the password in PGPASSWORD).
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Keep copying new blocks until interrupted, wait for failed nodes and databases, and log the lag every 10s.
    #[arg(long)]
    follow: bool,
    /// Never create the tables: if they are missing, wait until a backup is restored.
    #[arg(long)]
    wait_for_tables: bool,
    /// With --follow, serve Prometheus metrics at /metrics on this TCP address.
    #[arg(long, value_name = "IP:PORT", requires = "follow")]
    metrics: Option<SocketAddr>,
    /// An archive for the blocks that no node has: a directory, or a URL as for `quipu archive`. Repeat it
    /// for each shard.
    #[arg(long = "archive", value_name = "PLACE")]
    archives: Vec<String>,
    #[command(flatten)]
    ledgers: LedgerArgs,
    #[command(flatten)]
    s3: S3Args,
}

impl Mirror {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let target = Target::parse_in(&self.target, self.schema.as_deref(), &|name| std::env::var_os(name))?;
        let target = target.with_password(self.password_file.as_deref())?;
        if self.follow {
            output.warn_at_once();
            unoptimised::warn_of_service(output);
            handle_signals(output)?;
        }
        let mut options = MirrorOptions::default();
        options.follow = self.follow;
        options.contacts = global.contacts();
        options.timeout = global.timeout.unwrap_or(RETRY_TIMEOUT);
        options.wait_for_tables = self.wait_for_tables;
        let access = ArchiveAccess::new(&self.s3, None, &self.ledgers.identity, global, output);
        for place in &self.archives {
            options.archives.push(access.open(place)?);
        }
        let reporter = Arc::new(Reporter::new(output, self.follow));
        let warnings = Arc::clone(&reporter);
        let mirror = Arc::new(quipu_mirror::Mirror::new(target.clone(), options, move |text| {
            warnings.warn(&text);
        })?);
        self.ledgers.run(global, READ_TIMEOUT, async |ledgers| {
            let shutdown = Shutdown::listen()?;
            let scraped = Arc::clone(&mirror);
            let _server = serve_metrics(self.metrics, move || metrics::render(&scraped))?;
            let run = async { mirror.run(ledgers).await.map_err(|(ledger, error)| describe(error, &ledger, &target)) };
            let result = tokio::select! {
                result = until_declined(run) => result,
                never = reporter.show_progress(&mirror) => match never {},
                () = shutdown.requested() => self.on_signal(),
            };
            reporter.clear_bar();
            mirror.close().await;
            result
        })?;
        reporter.summarise(&mirror.statuses())
    }

    fn on_signal(&self) -> Result<(), CliError> {
        if self.follow {
            return Ok(());
        }
        Err(CliError::general("interrupted", "interrupted before the mirror had the newest block")
            .hint("the database has only whole blocks; run the command again to continue"))
    }
}

/// Fails if one of `args` looks like a connection string with a password. A later error might quote it.
pub(crate) fn refuse_passwords(args: &[OsString]) -> Result<(), CliError> {
    let has_password = |text: String| {
        let user = text.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
        text.contains("password=") || (text.contains("postgres") && user.is_some_and(|(user, _)| user.contains(':')))
    };
    if args.iter().any(|arg| has_password(arg.to_string_lossy().to_lowercase())) {
        return Err(CliError::usage(
            "the command line contains a password, which other users could read in the process list",
        )
        .hint("use PGPASSWORD or --password-file"));
    }
    Ok(())
}

fn describe(error: FollowError, ledger: &str, target: &Target) -> CliError {
    let message = match error {
        FollowError::Database(_) => format!("{target}: {error}"),
        _ => format!("{ledger} is not mirrored up to its newest block: {error}"),
    };
    let with = |exit, code: &'static str, hint: &str| CliError::new(exit, code, "").hint(hint);
    let failure = match error {
        FollowError::Database(cause) => cause.into(),
        FollowError::Nodes(cause) => CliError::from(cause),
        FollowError::Shard(cause) => (*cause).into(),
        FollowError::Archive(cause) => cause.into(),
        FollowError::NotWhole { .. } => with(
            ExitKind::Failure,
            "not_whole",
            "pass an archive that has the block with --archive, or start a node that has the full history",
        ),
        FollowError::Verify(_, VerifyError::UpgradeNeeded(_)) => CliError::upgrade_needed(""),
        FollowError::Verify(_, VerifyError::NotCertified(_)) => {
            with(ExitKind::Unavailable, "not_certified", QUORUM_HINT)
        }
        FollowError::Verify(_, VerifyError::OtherChain(_)) => with(
            ExitKind::Verification,
            "other_chain",
            "after a forced recovery, mirror into a new file or schema; otherwise check the source with `quipu verify`",
        ),
        _ => with(
            ExitKind::Verification,
            "verification_failed",
            "the database has only verified blocks; check that source with `quipu verify`, and repair or stop it",
        ),
    };
    let message = escape_inline(message.as_bytes());
    match &*failure.code {
        "no_leader" => CliError { message, ..failure }.hint(QUORUM_HINT),
        _ => CliError { message, ..failure },
    }
}

impl From<MirrorError> for CliError {
    fn from(error: MirrorError) -> Self {
        match error {
            MirrorError::Usage(_) => Self::usage(error),
            MirrorError::Unavailable(_) => Self::new(ExitKind::Unavailable, "database_unavailable", error)
                .hint("check the database and run the command again, or increase --timeout"),
            MirrorError::ForeignTable(_) => Self::general("not_mirror", error),
            MirrorError::Damaged(_) => Self::general("mirror_damaged", error),
            MirrorError::OtherNetwork { .. } => Self::general("other_network", error),
            MirrorError::NewerSchema(_) | MirrorError::NewerLevel(_) => Self::upgrade_needed(error),
            _ => Self::general("database_refused", error),
        }
    }
}
