//! `esker connect`, which serves the program that has started it, and needs no greeting.

use std::sync::Arc;

use esker_coord_runtime::{Clock, Store};
use futures_util::future::LocalBoxFuture;

use super::{link::Link, session::Session};

/// Serves a program on standard input and output until it closes its side. `clock` is the store's clock, if a test
/// moves it.
#[inline(never)]
pub fn serve<'a>(store: &'a Store, clock: Option<&'a Clock>) -> LocalBoxFuture<'a, ()> {
    Box::pin(async move {
        let session = |link| Session {
            store,
            link,
            clock,
            has_own_thread: true,
        };

        // Non-blocking pipes and sockets need no threads of their own. Dropping `_restore` makes them blocking again.
        #[cfg(unix)]
        let direct_link = Arc::new(Link::with_direct_answers());
        let link = Arc::new(Link::default());
        #[cfg(unix)]
        if super::stdio::can_be_nonblocking()
            && let Ok((input, output, _restore)) = super::stdio::nonblocking()
        {
            return match super::stdio::reverse_of_input() {
                Some(direct_output) => {
                    let session = session(&direct_link);
                    tokio::join!(biased; session.serve(input, output, None), direct_link.write_direct(direct_output));
                }
                None => session(&link).serve(input, output, None).await,
            };
        }
        session(&link)
            .serve(tokio::io::stdin(), tokio::io::stdout(), None)
            .await;
    })
}
