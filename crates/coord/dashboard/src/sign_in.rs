//! Signing in by a link. The link has a random key, which its first request moves into a cookie.

use std::{fmt, io};

use axum::{
    Router,
    extract::{Request, State},
    http::{StatusCode, header},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Redirect, Response},
};
use subtle::ConstantTimeEq as _;

use crate::page::{Problem, Query, cookies};

/// Lets in only browsers that have opened a link with a random key. The key is valid as long as the process runs.
#[derive(Clone)]
pub struct SignIn {
    key: String,
    /// The name of the cookie. It is random too, because all ports of a host share their cookies.
    cookie: String,
}

impl SignIn {
    /// Draws a new key.
    pub fn new() -> io::Result<Self> {
        // The first 4 bytes name the cookie, and the other 24 are the key.
        let mut random = [0; 28];
        getrandom::fill(&mut random).map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Self {
            key: const_hex::encode(&random[4..]),
            cookie: format!("esker_{}", const_hex::encode(&random[..4])),
        })
    }

    /// What follows the address of the pages in the link: `?key=…`.
    pub fn query(&self) -> String {
        format!("?key={}", self.key)
    }

    /// Puts pages behind this sign-in.
    pub fn guard<S: Clone + Send + Sync + 'static>(&self, pages: Router<S>) -> Router<S> {
        pages.route_layer(from_fn_with_state(self.clone(), check))
    }

    /// Compares in constant time, so that the timing does not reveal the key.
    fn accepts(&self, key: &str) -> bool {
        self.key.as_bytes().ct_eq(key.as_bytes()).into()
    }
}

impl fmt::Debug for SignIn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SignIn").finish_non_exhaustive()
    }
}

/// The middleware. A request with the key in its query gets the cookie, and a redirect that removes the key from the
/// URL. A request with the cookie passes, and any other is refused.
async fn check(State(sign_in): State<SignIn>, request: Request, next: Next) -> Response {
    let query = Query::new(request.uri().query().unwrap_or_default().as_bytes());
    if query.get("key").is_some_and(|key| sign_in.accepts(key)) {
        let cookie = format!("{}={}; HttpOnly; SameSite=Lax", sign_in.cookie, sign_in.key);
        return ([(header::SET_COOKIE, cookie)], Redirect::to("?")).into_response();
    }

    let is_signed_in = cookies(request.headers(), &sign_in.cookie).any(|key| sign_in.accepts(key));
    if is_signed_in {
        return next.run(request).await;
    }

    Problem(
        StatusCode::FORBIDDEN,
        "This browser is not signed in, or the dashboard has restarted. Open the link that it printed at its latest start.".to_owned(),
    )
    .into_response()
}
