//! `request`: membership change and recovery requests that administrators sign on separate machines.
//!
//! Showing and signing work offline. The description that is shown is derived from the data that is signed.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use quipu_client::change_request::RequestFile;
use quipu_ledger::membership::SignedRequest;
use quipu_ledger::recovery::SignedRecovery;
use serde_json::json;

use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::governance::reconfigure;
use crate::commands::governance::reconfigure::{ApprovalArgs, Approvers, DescribeRequest, RequestSummary, printable};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::time_text;
use crate::rpc::membership::FetchedMembership;
use crate::session::{SUBMIT_TIMEOUT, Session};

/// Show, sign and send membership change or recovery requests, which administrators pass to each other as files.
#[derive(Debug, Subcommand)]
pub(crate) enum RequestCommand {
    /// Show what a request changes and who has approved it.
    ///
    /// Also prints its expiry, the number of approvals needed, and warnings about its consequences. Works offline.
    Show(Show),
    /// Add an administrator's approval to a request.
    ///
    /// Updates the file in place and prints the request. Review it with `quipu request show` first. Works offline.
    Sign(Sign),
    /// Send an approved request and wait until it takes effect.
    ///
    /// Fails if the request has too few approvals or has expired, or if the membership has changed since it was
    /// written. A recovery request is not sent: pass it to `quipu-node recover` on the surviving node.
    Send(Send),
}

#[derive(Args, Debug)]
pub(crate) struct Show {
    /// The request file, as written by any command with --sign, or by `quipu-node recover` with --request.
    file: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct Sign {
    /// The request file.
    file: PathBuf,
    #[command(flatten)]
    approving: ApprovalArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Send {
    /// The request file.
    file: PathBuf,
    #[command(flatten)]
    identity: IdentityArgs,
}

impl RequestCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Show(show) if is_recovery(&show.file) => print_request::<SignedRecovery>(&show.file, output),
            Self::Show(show) => print_request::<SignedRequest>(&show.file, output),
            Self::Sign(sign) if is_recovery(&sign.file) => sign.run::<SignedRecovery>(global, output),
            Self::Sign(sign) => sign.run::<SignedRequest>(global, output),
            Self::Send(send) => send.run(global, output),
        }
    }
}

fn is_recovery(file: &Path) -> bool {
    RequestFile::<SignedRecovery>::is_at(file)
}

impl Sign {
    fn run<T: DescribeRequest>(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let mut request = RequestFile::<T>::read(&self.file)?;
        let approvers = Approvers(self.approving.keys(global)?);
        let before = request.membership().clone();
        approvers.approve(&mut request.signed, &before)?;
        request.replace(&self.file, &reconfigure::request_file_header(&request))?;
        print_request::<T>(&self.file, output)
    }
}

impl Send {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        if is_recovery(&self.file) {
            let text = "a recovery request cannot be sent to the network; the surviving node executes it";
            return Err(CliError::usage(text).hint(format!(
                "on that node, run `quipu-node recover --dir DIR --signed {}`",
                self.file.display()
            )));
        }
        let request = RequestFile::<SignedRequest>::read(&self.file)?;
        let summary = RequestSummary::of(&request.signed, request.membership());
        let before = FetchedMembership::from_block(request.before().clone())?;
        let session = Session::open(global, &self.identity)?;
        let timeout = global.timeout.unwrap_or(SUBMIT_TIMEOUT);
        let height = session.run(reconfigure::submit_change(&session, &before, &request.signed, timeout))?;
        reconfigure::print_completed(output, &request.signed, &summary, height)
    }
}

fn print_request<T: DescribeRequest>(file: &Path, output: Output) -> Result<(), CliError> {
    let request = RequestFile::<T>::read(file)?;
    let (before, signed) = (request.before(), &request.signed);
    let approved = reconfigure::approving_organisations(signed);
    let needed = request.membership().parameters.approvals;
    let json = json!({
        "request": signed.hash().to_string(),
        "network": before.header().network.to_string(),
        "expires_at": time_text(signed.expires_at()),
        "approvals": approved,
        "approvals_needed": needed.to_string(),
    });
    let text = format!(
        "network      {}\nchanges      block {}\nexpires      {}\napproved by  {} ({} of {needed} that are needed)",
        before.header().network,
        before.header().height,
        time_text(signed.expires_at()),
        if approved.is_empty() {
            "nobody".to_owned()
        } else {
            printable(&approved.join(", "))
        },
        approved.len(),
    );
    RequestSummary::of(signed, request.membership()).print(output, json, &text)
}
