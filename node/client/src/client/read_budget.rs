//! A limit on the time that many reads wait together, in addition to the timeout of each.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Checked;
use super::RoutedRequest;
use crate::protocol::{AnyRequestBody, RequestBody, ResponseBody, Unavailable};
use crate::{Client, ClientError};

/// How far reads may overdraw a budget. An optional read may have used up all of it.
const GRACE: Duration = Duration::from_secs(2);

/// The time that a client's reads may wait together; see [`Client::set_read_budget`]. Clones share that time.
///
/// Time counts only while a read is pending, and once for concurrent reads. Reads that start near the limit or after it
/// share two more seconds, and later ones fail at once.
///
/// The budget never shortens a write. It starts again with each write and after it, so that the client can learn the
/// outcome. It also starts again with each further page of a scan or a history.
#[derive(Clone, Debug)]
pub struct ReadBudget {
    limit: Duration,
    is_renewed_by_answers: bool,
    waits: Arc<Mutex<Waits>>,
}

/// How long reads have waited since the budget last started.
#[derive(Debug, Default)]
struct Waits {
    pending: usize,
    spent: Duration,
    /// The time up to which `spent` is counted.
    counted_to: Option<Instant>,
}

impl Waits {
    fn count_to(&mut self, now: Instant) -> &mut Self {
        if let Some(last) = self.counted_to.replace(now)
            && self.pending > 0
        {
            self.spent = self.spent.saturating_add(now.saturating_duration_since(last));
        }
        self
    }
}

/// How a request relates to the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    /// It is limited by the budget, and spends it.
    Read,
    /// A read from one of several nodes. It is limited, but spends nothing, because the other nodes may work.
    Probe,
    /// It is not limited, and renews the budget.
    Write,
}

/// A pending request. Dropping it ends its wait, so a cancelled read stops spending.
pub(super) struct Charge<'a> {
    budget: &'a ReadBudget,
    kind: RequestKind,
    /// What the budget leaves of the request's own timeout.
    pub(super) timeout: Duration,
    is_exhausted: bool,
}

impl ReadBudget {
    /// A budget of `limit`.
    #[must_use]
    pub fn new(limit: Duration) -> Self {
        Self { limit, is_renewed_by_answers: false, waits: Arc::default() }
    }

    /// Makes the budget start again with every answer. It then limits only the time without progress.
    #[must_use]
    pub fn renewed_by_answers(self) -> Self {
        Self { is_renewed_by_answers: true, ..self }
    }

    /// An unspent budget with the same rules, so that a ledger that is down cannot use up the time of another.
    #[must_use]
    pub fn separate(&self) -> Self {
        Self { waits: Arc::default(), ..self.clone() }
    }

    /// Starts a request whose own timeout is `timeout`.
    pub(super) fn charge(&self, kind: RequestKind, timeout: Duration) -> Charge<'_> {
        let now = Instant::now();
        let left = if kind == RequestKind::Write {
            self.renew(now);
            Duration::MAX
        } else {
            self.left(now)
        };
        if kind == RequestKind::Read {
            self.begin_wait(now);
        }
        Charge { budget: self, kind, timeout: timeout.min(left), is_exhausted: left.is_zero() }
    }

    /// How long a read that starts at `now` may wait.
    fn left(&self, now: Instant) -> Duration {
        let spent = self.waits.lock().count_to(now).spent;
        let grace = GRACE.saturating_sub(spent.saturating_sub(self.limit));
        self.limit.saturating_sub(spent).max(grace)
    }

    fn begin_wait(&self, now: Instant) {
        let mut waits = self.waits.lock();
        waits.pending = waits.count_to(now).pending.saturating_add(1);
    }

    fn end_wait(&self, now: Instant) {
        let mut waits = self.waits.lock();
        waits.pending = waits.count_to(now).pending.checked_sub(1).expect("each wait ends once");
    }

    fn renew(&self, now: Instant) {
        self.waits.lock().count_to(now).spent = Duration::ZERO;
    }
}

impl Charge<'_> {
    /// Ends the request, and returns its result for the caller.
    pub(super) fn finish(
        self,
        result: Result<Checked<ResponseBody>, ClientError>,
    ) -> Result<Checked<ResponseBody>, ClientError> {
        let is_answer = match &result {
            // The nodes are not to blame.
            Err(ClientError::Unreachable { .. }) if self.is_exhausted => {
                let tried = vec!["no node again, because earlier reads have used up the timeout".to_owned()];
                return Err(ClientError::Unreachable { tried });
            }
            Ok(Checked::Accepted(ResponseBody::Unavailable(cause))) => {
                matches!(cause, Unavailable::NotKnownHere { .. })
            }
            other => other.is_ok(),
        };
        if is_answer && self.budget.is_renewed_by_answers {
            self.budget.renew(Instant::now());
        }
        result
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        match self.kind {
            RequestKind::Read => self.budget.end_wait(Instant::now()),
            RequestKind::Probe => {}
            RequestKind::Write => self.budget.renew(Instant::now()),
        }
    }
}

impl Client {
    /// Limits the reads of this client and its clones together. Only the first call has an effect. A ledger that
    /// [`Ledgers`](crate::linked::Ledgers) finds through this client gets a [separate](ReadBudget::separate) budget.
    ///
    /// It suits a program that does one job and ends. With an exhausted budget, every read fails until the next write.
    pub fn set_read_budget(&self, budget: ReadBudget) {
        self.0.read_budget.get_or_init(|| budget);
    }

    /// The budget from [`Self::set_read_budget`].
    #[must_use]
    pub fn read_budget(&self) -> Option<&ReadBudget> {
        self.0.read_budget.get()
    }

    /// Renews the budget, because a listing has received a page and needs another.
    pub(super) fn on_page(&self) {
        if let Some(budget) = self.read_budget() {
            budget.renew(Instant::now());
        }
    }

    pub(super) fn kind_of(&self, request: &RoutedRequest<'_>) -> RequestKind {
        match request.body {
            AnyRequestBody::Base(
                RequestBody::Submit { .. }
                | RequestBody::Change { .. }
                | RequestBody::Transfer { .. }
                | RequestBody::Backup { .. },
            ) => RequestKind::Write,
            _ if request.only.is_some() && self.router().nodes.len() > 1 => RequestKind::Probe,
            _ => RequestKind::Read,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use quipu_crypto::id::{Height, Slot};
    use quipu_crypto::key::SecretKey;
    use quipu_ledger::operation::{Namespace, Operation};

    use super::*;
    use crate::{ClientSettings, Endpoint};

    const LIMIT: Duration = Duration::from_secs(1_000);

    fn exhaust(budget: &ReadBudget) {
        budget.waits.lock().spent = LIMIT.saturating_add(GRACE);
    }

    fn is_exhausted(budget: &ReadBudget) -> bool {
        budget.left(Instant::now()).is_zero()
    }

    #[test]
    fn reads_share_the_limit_and_the_grace_and_spend_only_while_they_wait() {
        let budget = ReadBudget::new(Duration::from_secs(10));
        let start = Instant::now();
        let at = |seconds| start.checked_add(Duration::from_secs(seconds)).unwrap();
        let left = |seconds| budget.left(at(seconds)).as_secs();
        budget.begin_wait(at(0));
        budget.begin_wait(at(1));
        budget.end_wait(at(2));
        budget.end_wait(at(3));
        assert_eq!(left(100), 7);
        budget.begin_wait(at(100));
        assert_eq!([104, 106, 107, 108, 109, 200].map(left), [3, 2, 2, 1, 0, 0]);
        assert_eq!(budget.separate().left(at(200)).as_secs(), 10);
    }

    #[test]
    fn only_an_answer_renews_the_budget_of_a_listing_and_none_that_of_another_command() {
        let renews = |budget: ReadBudget, result| {
            exhaust(&budget);
            let _result = budget.charge(RequestKind::Read, LIMIT).finish(Result::map(result, Checked::Accepted));
            !is_exhausted(&budget)
        };
        let listing = || ReadBudget::new(LIMIT).renewed_by_answers();
        let answer = ResponseBody::NotFound { height: Height(1) };
        let pruned = ResponseBody::Unavailable(Unavailable::NotKnownHere { from: Height(1) });
        assert!(!renews(ReadBudget::new(LIMIT), Ok(answer.clone())));
        assert!(renews(listing(), Ok(answer)));
        assert!(renews(listing(), Ok(pruned)));
        assert!(!renews(listing(), Ok(ResponseBody::Unavailable(Unavailable::Busy))));
        assert!(!renews(listing(), Err(ClientError::Unreachable { tried: Vec::new() })));
    }

    #[test]
    fn a_write_has_its_whole_timeout_and_leaves_time_to_the_reads_during_and_after_it() {
        let budget = ReadBudget::new(LIMIT);
        exhaust(&budget);
        let write = budget.charge(RequestKind::Write, Duration::MAX);
        assert_eq!(write.timeout, Duration::MAX);
        assert!(!is_exhausted(&budget));
        exhaust(&budget);
        drop(write);
        assert_eq!(budget.left(Instant::now()), LIMIT);
    }

    #[tokio::test]
    async fn an_exhausted_client_fails_its_reads_until_it_writes() {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let key = SecretKey::generate().unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let node =
            |slot| Endpoint { slot: Slot(slot), name: String::new(), address: address.clone(), key: key.public() };
        let client = Client::new(vec![node(1), node(2)], &key, ClientSettings::default()).unwrap();
        let budget = ReadBudget::new(LIMIT);
        client.set_read_budget(budget.clone());

        let status = AnyRequestBody::Base(RequestBody::Status);
        assert_eq!(client.kind_of(&RoutedRequest::new(&status, Some(Slot(1)))), RequestKind::Probe);

        exhaust(&budget);
        let read = tokio::time::timeout(Duration::from_secs(60), client.call(RequestBody::Status, LIMIT));
        let error = read.await.unwrap().unwrap_err().to_string();
        assert!(error.contains("earlier reads have used up the timeout"), "{error}");

        client.call(RequestBody::Change { request: Vec::new() }, Duration::ZERO).await.unwrap_err();
        assert!(!is_exhausted(&budget));

        exhaust(&budget);
        let put = Operation::Put { namespace: Namespace::new("default").unwrap(), key: vec![1], value: vec![2] };
        let signed = client.writer(&key, Default::default(), LIMIT).sign(vec![put]).unwrap();
        client.submit(&signed, Duration::ZERO).await.unwrap_err();
        assert!(!is_exhausted(&budget));
    }
}
