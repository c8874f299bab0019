//! These types were unwind-safe in the release, whose locks were the standard library's.

use std::panic::{RefUnwindSafe, UnwindSafe};

use crate::api::http::HttpServer;
use crate::collections::drop_oldest::DropOldestQueue;
use crate::membership::{CurrentMembership, MembershipPublisher};
use crate::mempool::ingress::{IngressGauge, IngressReceiver, IngressSender};
use crate::network::{ClientCount, Peers};
use crate::start::PreparedNode;
use crate::telemetry::archive::Failures;
use crate::telemetry::status::SharedStatus;

impl RefUnwindSafe for Failures {}
impl UnwindSafe for CurrentMembership {}
impl RefUnwindSafe for CurrentMembership {}
impl UnwindSafe for MembershipPublisher {}
impl RefUnwindSafe for MembershipPublisher {}
impl UnwindSafe for IngressSender {}
impl RefUnwindSafe for IngressSender {}
impl UnwindSafe for IngressGauge {}
impl RefUnwindSafe for IngressGauge {}
impl UnwindSafe for IngressReceiver {}
impl RefUnwindSafe for IngressReceiver {}
impl UnwindSafe for HttpServer {}
impl RefUnwindSafe for HttpServer {}
impl UnwindSafe for ClientCount {}
impl RefUnwindSafe for ClientCount {}
impl UnwindSafe for Peers {}
impl RefUnwindSafe for Peers {}
impl UnwindSafe for PreparedNode {}
impl RefUnwindSafe for PreparedNode {}
impl RefUnwindSafe for SharedStatus {}
impl<T> UnwindSafe for DropOldestQueue<T> {}
impl<T> RefUnwindSafe for DropOldestQueue<T> {}
