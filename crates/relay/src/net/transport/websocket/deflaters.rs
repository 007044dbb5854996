//! The pool of compression contexts.
//!
//! A connection borrows a [`Deflater`] for each message, and gets a [`Ticket`] when it puts it back. With that, it gets
//! the same context again, unless another connection has taken it meanwhile. The messages of a burst can therefore
//! refer back to each other, while an idle connection holds no context.

use std::{collections::VecDeque, num::NonZeroU64};

use esker_deflate::Context;

use super::deflate::IDLE_MAX;

/// The number with which a connection finds its context in the pool. No number is handed out twice.
pub(super) type Ticket = NonZeroU64;

/// A context and the buffer that it fills.
#[derive(Default)]
pub(super) struct Deflater {
    /// The ticket of the connection that used it last. `None` if no connection wants it back.
    ticket: Option<Ticket>,
    pub(super) context: Context,
    pub(super) out: Vec<u8>,
}

impl Deflater {
    /// A context's history is valid only for the connection that has got its own context back.
    pub(super) fn clear_context_unless_held_by(&mut self, ticket: Option<Ticket>) {
        if ticket.is_none() || self.ticket != ticket {
            self.context.clear();
        }
    }
}

#[derive(Default)]
pub(super) struct Deflaters {
    /// Those without a ticket are at the front, followed by the least recently used.
    pub(super) idle: VecDeque<Deflater>,
    last_ticket: u64,
}

impl Deflaters {
    /// Takes the deflater with this ticket. Otherwise takes the front one, if it has no ticket or the pool is full.
    pub(super) fn take(&mut self, ticket: Option<Ticket>) -> Option<Deflater> {
        let idle = &mut self.idle;
        let own_index = ticket.and_then(|_| idle.iter().rposition(|deflater| deflater.ticket == ticket));
        let may_take_front =
            idle.len() == IDLE_MAX || idle.front().is_some_and(|first| first.ticket.is_none());
        own_index
            .or(may_take_front.then_some(0))
            .and_then(|index| idle.remove(index))
    }

    /// Adds a deflater, and drops the front one if the pool is full. With `keeps_context`, returns a new ticket for it.
    pub(super) fn put_back(&mut self, mut deflater: Deflater, keeps_context: bool) -> Option<Ticket> {
        self.last_ticket += 1;
        let ticket = Ticket::new(self.last_ticket).filter(|_| keeps_context);
        deflater.ticket = ticket;

        if self.idle.len() == IDLE_MAX {
            self.idle.pop_front();
        }
        if keeps_context {
            self.idle.push_back(deflater);
        } else {
            self.idle.push_front(deflater);
        }
        ticket
    }
}
