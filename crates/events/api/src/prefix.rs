//! The machine-readable prefix of the reason for a refusal (NIP-01), such as `rate-limited` in
//! `rate-limited: slow down`.

/// The prefixes that Esker acts on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReasonPrefix {
    /// The client has to authenticate.
    AuthRequired,
    /// The check itself failed, so another attempt may pass.
    Error,
    /// The request is invalid or unsupported.
    BadRequest,
    /// The client has to wait.
    RateLimited,
}

impl ReasonPrefix {
    /// Returns `None` for a reason with another prefix, or without one.
    pub fn of(reason: &str) -> Option<Self> {
        match reason.split_once(':')?.0 {
            "auth-required" => Some(Self::AuthRequired),
            "error" => Some(Self::Error),
            "invalid" | "unsupported" => Some(Self::BadRequest),
            "rate-limited" => Some(Self::RateLimited),
            _ => None,
        }
    }
}
