//! A TCP connection that looks like a UDP socket to quinn.
//!
//! - An open tunnel drops no packet. While the send queue is full, quinn must wait, and reading goes on.
//! - quinn gets no other error. One from a send would stop the connection's timers without waking its users, and a
//!   repeated one from a read would make the endpoint spin. After the end, sends are discarded and reads never complete.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf as _, BytesMut};
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Notify, watch};

use super::wire;

/// How much an accepted tunnel may send until its key is authorised. quinn queues received packets without a limit.
pub(super) const UNAUTHORISED_BYTES: u64 = 64 * 1024;
/// The send queue is full from this size on. It is small, and so is the kernel's, because a vote cannot overtake the
/// blocks that are in either.
const QUEUE_BYTES: usize = 16 * 1024;
#[cfg(target_os = "linux")]
const KERNEL_QUEUE_BYTES: u32 = 32 * 1024;
/// The least space for one read.
const READ_BYTES: usize = 32 * 1024;

#[derive(Debug)]
pub(super) struct TunnelSocket {
    local: SocketAddr,
    peer: SocketAddr,
    /// `None` once reading has stopped.
    reader: Mutex<Option<PacketReader>>,
    queue: Mutex<SendQueue>,
    /// Wakes [`Self::write_to`].
    queue_changed: Notify,
    /// Whether [`UNAUTHORISED_BYTES`] applies.
    is_limited: watch::Sender<bool>,
    /// Whether reading has stopped. quinn has every earlier packet by then.
    has_ended: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct SendQueue {
    bytes: Vec<u8>,
    /// Whether further packets are discarded.
    is_closed: bool,
    /// The task of the one connection, while it waits for space.
    waiting: Option<Waker>,
}

impl SendQueue {
    const fn is_full(&self) -> bool {
        !self.is_closed && self.bytes.len() >= QUEUE_BYTES
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waiting.take() {
            waker.wake();
        }
    }
}

impl TunnelSocket {
    /// Nothing is sent until the caller passes the returned half to [`Self::write_to`].
    pub(super) fn new(stream: TcpStream) -> io::Result<(Arc<Self>, OwnedWriteHalf)> {
        stream.set_nodelay(true)?;
        #[cfg(target_os = "linux")]
        if let Err(error) = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(KERNEL_QUEUE_BYTES) {
            tracing::debug!(%error, "cannot limit the kernel's send queue of a tunnel");
        }
        let local = stream.local_addr()?;
        let peer = stream.peer_addr()?;
        let (stream, writer) = stream.into_split();
        let socket = Self {
            local,
            peer,
            reader: Mutex::new(Some(PacketReader { stream, buffer: BytesMut::new(), received: 0 })),
            queue: Mutex::default(),
            queue_changed: Notify::new(),
            is_limited: watch::Sender::new(true),
            has_ended: watch::Sender::new(false),
        };
        Ok((Arc::new(socket), writer))
    }

    /// Sends the queued packets. After [`Self::finish`] it sends the rest, and shuts the sending direction down.
    pub(super) async fn write_to(&self, mut writer: OwnedWriteHalf) -> io::Result<()> {
        let mut batch = Vec::new();
        loop {
            self.queue_changed.notified().await;
            let is_last = {
                let mut queue = self.queue.lock();
                std::mem::swap(&mut queue.bytes, &mut batch);
                queue.wake();
                queue.is_closed
            };
            writer.write_all(&batch).await?;
            batch.clear();
            if is_last {
                return writer.shutdown().await;
            }
        }
    }

    /// Takes no further packets.
    pub(super) fn finish(&self) {
        let mut queue = self.queue.lock();
        queue.is_closed = true;
        queue.wake();
        self.queue_changed.notify_one();
    }

    pub(super) fn stop_reading(&self) {
        drop(self.reader.lock().take());
        self.finish();
        self.has_ended.send_replace(true);
    }

    pub(super) async fn ended(&self) {
        let _sender_is_in_self = self.has_ended.subscribe().wait_for(|has_ended| *has_ended).await.is_ok();
    }

    /// Returns whether the limit has applied until now.
    pub(super) fn lift_limit(&self) -> bool {
        self.is_limited.send_replace(false)
    }

    pub(super) async fn limit_lifted(&self) {
        let _sender_is_in_self = self.is_limited.subscribe().wait_for(|is_limited| !is_limited).await.is_ok();
    }
}

impl AsyncUdpSocket for TunnelSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(QueuePoller(self))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut queue = self.queue.lock();
        if queue.is_full() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if !queue.is_closed {
            // A transmit has one packet, which is the default of `max_transmit_segments`.
            wire::push_packet(&mut queue.bytes, transmit.contents);
            self.queue_changed.notify_one();
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut slot = self.reader.lock();
        let (Some(reader), Some(buffer), Some(meta)) = (slot.as_mut(), buffers.first_mut(), metas.first_mut()) else {
            return Poll::Pending;
        };
        let error = match ready!(reader.poll_packet(context, buffer)) {
            Ok(_) if reader.received > UNAUTHORISED_BYTES && *self.is_limited.borrow() => {
                io::ErrorKind::QuotaExceeded.into()
            }
            Ok(length) => {
                *meta = RecvMeta { addr: self.peer, len: length, stride: length, ..RecvMeta::default() };
                return Poll::Ready(Ok(1));
            }
            Err(error) => error,
        };
        tracing::debug!(peer = %self.peer, %error, "a tunnel has ended");
        drop(slot);
        self.stop_reading();
        Poll::Pending
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}

#[derive(Debug)]
struct QueuePoller(Arc<TunnelSocket>);

impl UdpPoller for QueuePoller {
    fn poll_writable(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut queue = self.0.queue.lock();
        if queue.is_full() {
            queue.waiting = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

#[derive(Debug)]
struct PacketReader {
    stream: OwnedReadHalf,
    buffer: BytesMut,
    /// The bytes of all packets so far, with their lengths.
    received: u64,
}

impl PacketReader {
    /// Copies the next packet to `output`, and returns its length.
    fn poll_packet(&mut self, context: &mut Context<'_>, output: &mut [u8]) -> Poll<io::Result<usize>> {
        loop {
            if let Some((packet, rest)) = wire::split_packet(&self.buffer)? {
                let length = packet.len();
                output.get_mut(..length).ok_or(io::ErrorKind::InvalidData)?.copy_from_slice(packet);
                let used = self.buffer.len().checked_sub(rest.len()).expect("the rest is part of the buffer");
                self.buffer.advance(used);
                self.received = self.received.saturating_add(used as u64);
                return Poll::Ready(Ok(length));
            }
            ready!(self.stream.as_ref().poll_read_ready(context))?;
            self.buffer.reserve(READ_BYTES);
            match self.stream.try_read_buf(&mut self.buffer) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Poll::Ready(Err(error)),
                _ => {}
            }
        }
    }
}
