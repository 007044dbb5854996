//! The outgoing buffer of a connection. It is bounded, so that a client that stops reading harms only
//! itself (LIVE-12).
//!
//! A [`Frame`] that counts against the limits is in one of three places:
//!
//! - It is in the queue, ready to be sent.
//! - It carries an event that this client has published, and waits in `Unanswered` for that event's `OK`.
//! - It is a live event that a subscription holds back until its stored events are sent. Only its space is reserved
//!   here.
//!
//! The buffer also charges its memory to the connection's [`Account`]. All connections that send a live event refer to
//! one copy of its body, so the [`Budget`] counts that once.

use std::{
    borrow::Cow,
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard},
};

use esker_nostr::EventId;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use crate::{Account, Budget, Charge, Counters, Frame, unanswered::Unanswered};

/// The limits of an outgoing buffer. Live events that a subscription holds back count too. An empty buffer
/// takes one frame of any size.
#[derive(Debug, Clone, Copy)]
pub struct OutboundLimits {
    /// Bytes of payload.
    pub bytes: usize,
    /// Frames.
    pub frames: usize,
}

impl Default for OutboundLimits {
    fn default() -> Self {
        Self {
            bytes: 4 << 20,
            frames: 8192,
        }
    }
}

/// The reason for which a connection ends, as its close frame says it (RFC 6455, 7.4).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Closing {
    /// The status code.
    pub code: u16,
    /// The reason in words. A close frame holds at most 123 bytes of it.
    pub reason: Cow<'static, str>,
}

/// The close of a connection that does not read its events: policy violation.
const SLOW_READER: Closing = Closing {
    code: 1008,
    reason: Cow::Borrowed("slow reader: too much data is waiting to be sent"),
};

/// The frames that wait to be sent on one connection, in order.
///
/// Producers [`push`](Self::push) and never wait. One writer task takes batches with [`next`](Self::next). A
/// query sends much at once, so it first waits for [free space](Self::room), and goes at the speed of the
/// socket. When a limit is reached, the waiting frames are dropped, the connection is closed with a reason,
/// and the overflow is counted.
///
/// A client must get the `OK` for its own event before the event itself. Such an event is therefore
/// [announced](Self::announce) before it is stored. Its frames wait outside the queue for its
/// [answer](Self::answer), without holding up other frames (LIVE-18).
///
/// The buffer of an idle connection keeps almost no memory.
pub struct Outbound {
    limits: OutboundLimits,
    counters: Option<Arc<Counters>>,
    account: Arc<Account>,
    state: Mutex<BufferState>,
    /// Notified when the queue gets a frame, and when the buffer is closed.
    ready: Notify,
    /// Notified when the buffer is at most a quarter full, and when it is closed.
    drained: Notify,
    /// Notified when the waiting frames were dropped.
    aborted: Notify,
    /// Only one query at a time may fill the free space, or their pages together could overflow it.
    query_permit: Semaphore,
}

struct BufferState {
    /// The frames that are ready to be sent.
    queue: VecDeque<Frame>,
    /// The payload bytes of the frames in `queue` and in `unanswered`.
    bytes: usize,
    /// The part of `bytes` that is shared with other connections.
    shared_bytes: usize,
    reserved: ReservedSpace,
    /// The client's own events, and the frames that wait for their answers.
    /// `None` if no event is announced, so that an idle connection takes less memory.
    unanswered: Option<Box<Unanswered>>,
    /// The buffer's entry in the connection's memory account.
    memory: Charge,
    phase: BufferPhase,
}

/// Only an open buffer takes frames. The first reason for closing it applies.
enum BufferPhase {
    Open,
    /// The waiting frames are still sent.
    Closed(Closing),
    /// The waiting frames were dropped.
    Aborted(Closing),
}

impl BufferPhase {
    fn is_open(&self) -> bool {
        matches!(self, Self::Open)
    }

    fn closing(&self) -> Option<&Closing> {
        match self {
            Self::Open => None,
            Self::Closed(closing) | Self::Aborted(closing) => Some(closing),
        }
    }

    fn abort(&mut self, closing: Closing) {
        *self = Self::Aborted(self.closing().cloned().unwrap_or(closing));
    }
}

/// The space reserved for live events that subscriptions hold back until their stored events are sent.
#[derive(Clone, Copy, Default)]
pub(crate) struct ReservedSpace {
    pub(crate) frames: usize,
    pub(crate) bytes: usize,
}

/// The permit to fill an [`Outbound`]. Its holder keeps it until the frames are pushed.
#[must_use = "the permit is released when this is dropped"]
pub struct Room<'a> {
    _permit: SemaphorePermit<'a>,
}

impl Outbound {
    /// An empty buffer.
    pub fn new(limits: OutboundLimits) -> Self {
        // An account without a limit, until `charged_to` replaces it.
        let account = Budget::new(usize::MAX).open();
        Self {
            limits,
            counters: None,
            state: Mutex::new(BufferState {
                queue: VecDeque::new(),
                bytes: 0,
                shared_bytes: 0,
                reserved: ReservedSpace::default(),
                unanswered: None,
                memory: Charge::new(&account),
                phase: BufferPhase::Open,
            }),
            account,
            ready: Notify::new(),
            drained: Notify::new(),
            aborted: Notify::new(),
            query_permit: Semaphore::new(1),
        }
    }

    /// Counts an overflow in [`Counters::overflows`].
    #[must_use]
    pub fn counting(mut self, counters: Arc<Counters>) -> Self {
        self.counters = Some(counters);
        self
    }

    /// Charges the memory of waiting frames to an account.
    #[must_use]
    pub fn charged_to(mut self, account: &Arc<Account>) -> Self {
        self.lock().memory = Charge::new(account);
        self.account = Arc::clone(account);
        self
    }

    /// The account of the connection's memory.
    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// Appends a frame. `false` if it will not be sent, because the buffer is closed or overflowed.
    pub fn push(&self, frame: Frame) -> bool {
        self.push_all(std::iter::once(frame))
    }

    /// Appends frames, all under one lock. `false` if one will not be sent.
    pub(crate) fn push_all(&self, frames: impl IntoIterator<Item = Frame>) -> bool {
        let mut state = self.lock();
        if !state.phase.is_open() {
            return false;
        }

        let was_empty = state.queue.is_empty();
        for frame in frames {
            if !state.fits(&self.limits, frame.len()) {
                return self.overflow(state);
            }
            state.append(frame);
        }
        state.update_charge();

        let wake = was_empty && !state.queue.is_empty();
        drop(state);
        if wake {
            self.ready.notify_one();
        }
        true
    }

    /// Makes the frames of an event wait for its answer. Each call needs one [`answer`](Self::answer).
    pub fn announce(&self, id: EventId) {
        self.lock().unanswered.get_or_insert_default().announce(id);
    }

    /// Appends the answer to an announced event, and then the frames that waited for it. Returns `false` as
    /// [`push`](Self::push) does.
    pub fn answer(&self, id: EventId, answer: Frame) -> bool {
        let mut state = self.lock();
        let waited = state.release_answered(id);
        if !state.phase.is_open() {
            return false;
        }
        if !state.fits(&self.limits, answer.len()) {
            return self.overflow(state);
        }

        let was_empty = state.queue.is_empty();
        state.append(answer);
        // These frames are already counted in `bytes`.
        state.queue.extend(waited);
        state.update_charge();

        drop(state);
        if was_empty {
            self.ready.notify_one();
        }
        true
    }

    /// Returns once no frame of the subscription with this [head](Frame::head) waits for an answer.
    pub(crate) async fn all_answered(&self, head: &str) {
        let waiting = || {
            let mut state = self.lock();
            state.unanswered.as_mut().and_then(|events| events.wait(head))
        };
        while let Some(ended) = waiting() {
            // The signal is the drop of the sender, so the error is expected.
            let _ = ended.await;
        }
    }

    /// Waits for frames and takes some in order: at least one, and little more than `max_bytes` in total.
    ///
    /// The error is the close frame that follows the last frame. Only the writer task may call this.
    pub async fn next(&self, into: &mut Vec<Frame>, max_bytes: usize) -> Result<(), Closing> {
        loop {
            if let Some(taken) = self.take(into, max_bytes) {
                return taken;
            }
            self.ready.notified().await;
        }
    }

    /// Waits for the permit to fill the buffer, and until the buffer is at most a quarter full. Returns
    /// `None` once it is closed. The permit is given in the order of the calls.
    ///
    /// A query calls this before each page. So it goes at the speed of the socket, and the queries of a
    /// connection take turns. A page of at most half the limits leaves a quarter of them for live events.
    pub async fn room(&self) -> Option<Room<'_>> {
        let permit = self.query_permit.acquire().await.ok()?;
        loop {
            {
                let state = self.lock();
                if !state.phase.is_open() {
                    return None;
                }
                if state.has_free_space(&self.limits) {
                    return Some(Room { _permit: permit });
                }
            }
            self.drained.notified().await;
        }
    }

    /// Closes the connection after the waiting frames are sent. If it is closed twice, the first reason applies.
    pub fn close(&self, code: u16, reason: impl Into<Cow<'static, str>>) {
        let mut state = self.lock();
        if state.phase.is_open() {
            state.phase = BufferPhase::Closed(Closing {
                code,
                reason: reason.into(),
            });
        }
        self.notify_end(state);
    }

    /// Drops the waiting frames and closes the connection at once. Unlike `close`, this needs no working socket.
    pub fn abort(&self, code: u16, reason: impl Into<Cow<'static, str>>) {
        self.end_at_once(
            self.lock(),
            Closing {
                code,
                reason: reason.into(),
            },
        );
    }

    /// Returns when an overflow or [`abort`](Self::abort) has dropped the waiting frames. This lets a writer
    /// give up a blocked socket.
    pub async fn aborted(&self) {
        loop {
            let notified = self.aborted.notified();
            if matches!(self.lock().phase, BufferPhase::Aborted(_)) {
                return;
            }
            notified.await;
        }
    }

    /// `true` once the buffer takes no more frames.
    pub fn is_closed(&self) -> bool {
        !self.lock().phase.is_open()
    }

    /// The close frame, once the buffer is closed.
    pub fn closing(&self) -> Option<Closing> {
        self.lock().phase.closing().cloned()
    }

    /// The number of frames that are ready to be sent. Frames that wait for an `OK` or are held back do not count.
    pub fn len(&self) -> usize {
        self.lock().queue.len()
    }

    /// `true` if no frame is ready to be sent.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The payload bytes of waiting frames, including those that wait for an `OK`. The space that
    /// subscriptions have reserved does not count.
    pub fn bytes(&self) -> usize {
        self.lock().bytes
    }

    /// Reserves space for an event that is held back. `false` as for [`push`](Self::push).
    pub(crate) fn reserve(&self, bytes: usize) -> bool {
        let mut state = self.lock();
        if !state.phase.is_open() {
            return false;
        }
        if !state.fits(&self.limits, bytes) {
            return self.overflow(state);
        }

        state.reserved.frames += 1;
        state.reserved.bytes += bytes;
        state.update_charge();
        true
    }

    /// Frees the space of events that were held back.
    pub(crate) fn release(&self, ReservedSpace { frames, bytes }: ReservedSpace) {
        let mut state = self.lock();
        state.reserved.frames -= frames;
        state.reserved.bytes -= bytes;
        state.update_charge();
    }

    /// Appends events that were held back, in their reserved space.
    pub(crate) fn push_reserved(&self, frames: impl IntoIterator<Item = Frame>) {
        let mut state = self.lock();
        for frame in frames {
            state.reserved.frames -= 1;
            state.reserved.bytes -= frame.len();
            if state.phase.is_open() {
                state.append(frame);
            }
        }
        state.update_charge();

        drop(state);
        self.ready.notify_one();
    }

    /// Does the work of `next` without waiting. Returns `None` if the queue is empty and still open.
    fn take(&self, into: &mut Vec<Frame>, max_bytes: usize) -> Option<Result<(), Closing>> {
        let mut state = self.lock();
        if state.queue.is_empty() {
            return state.phase.closing().cloned().map(Err);
        }

        let mut taken = 0;
        while taken == 0 || taken < max_bytes {
            let Some(frame) = state.queue.pop_front() else {
                break;
            };
            // A frame without payload counts as one byte, so that the loop ends.
            taken += frame.len().max(1);
            state.bytes -= frame.len();
            state.shared_bytes -= frame.shared_bytes();
            into.push(frame);
        }

        state.update_charge();
        if state.queue.is_empty() && state.queue.capacity() > KEPT_CAPACITY {
            state.queue = VecDeque::new();
        }

        let has_free_space = state.has_free_space(&self.limits);
        drop(state);
        if has_free_space {
            self.drained.notify_one();
        }
        Some(Ok(()))
    }

    /// Drops the waiting frames and closes the connection as a slow reader. Always returns `false`, which the
    /// caller passes on as "not sent".
    fn overflow(&self, state: MutexGuard<'_, BufferState>) -> bool {
        if let Some(counters) = &self.counters {
            counters.overflows.increment();
        }
        self.end_at_once(state, SLOW_READER);
        false
    }

    /// Closes the buffer, and drops its frames instead of sending them.
    fn end_at_once(&self, mut state: MutexGuard<'_, BufferState>, closing: Closing) {
        state.phase.abort(closing);
        state.bytes = 0;
        state.shared_bytes = 0;

        // The frames are freed after the lock is released, so that producers do not wait for that.
        let dropped = (std::mem::take(&mut state.queue), state.unanswered.take());
        state.update_charge();
        self.notify_end(state);
        self.aborted.notify_waiters();
        drop(dropped);
    }

    /// Releases the lock, and wakes the writer and the waiting queries, so that they see that the buffer is closed.
    fn notify_end(&self, state: MutexGuard<'_, BufferState>) {
        drop(state);
        self.query_permit.close();
        self.drained.notify_one();
        self.ready.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, BufferState> {
        self.state
            .lock()
            .expect("nothing panics while it holds this lock")
    }
}

/// The capacity above which the memory of an empty queue is freed.
const KEPT_CAPACITY: usize = 16;

impl BufferState {
    /// The number of frames that count against the limits.
    fn frames(&self) -> usize {
        let unanswered = self.unanswered.as_ref().map_or(0, |events| events.frames());
        self.queue.len() + unanswered + self.reserved.frames
    }

    /// Returns `true` if one more frame of this size is within the limits. An empty buffer takes any frame.
    fn fits(&self, limits: &OutboundLimits, bytes: usize) -> bool {
        let frames = self.frames();
        frames == 0 || (frames < limits.frames && self.bytes + self.reserved.bytes + bytes <= limits.bytes)
    }

    /// Returns `true` if the buffer is at most a quarter full, so that a query may add a page. See `Outbound::room`.
    fn has_free_space(&self, limits: &OutboundLimits) -> bool {
        self.queue.len() <= limits.frames / 4 && self.bytes <= limits.bytes / 4
    }

    /// Counts a frame and queues it, unless `Unanswered` keeps it until its event's `OK`.
    fn append(&mut self, frame: Frame) {
        self.bytes += frame.len();
        self.shared_bytes += frame.shared_bytes();
        self.queue.extend(match &mut self.unanswered {
            Some(events) => events.hold(frame),
            None => Some(frame),
        });
    }

    /// Notes an answer, and returns the frames that waited for it.
    fn release_answered(&mut self, id: EventId) -> Vec<Frame> {
        let Some(events) = &mut self.unanswered else {
            return Vec::new();
        };
        let frames = events.answer(id);
        if events.is_empty() {
            self.unanswered = None;
        }
        frames
    }

    /// Updates the memory charge. Live events count once in the budget, however many connections keep them.
    fn update_charge(&mut self) {
        let frames = self.frames() * size_of::<Frame>();
        let own = frames + self.bytes - self.shared_bytes;
        // Events that are held back are always live, so their bytes are shared.
        self.memory
            .set_with_shared(own, self.shared_bytes + self.reserved.bytes);
    }
}

#[cfg(test)]
mod tests;
