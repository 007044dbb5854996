//! The causes of a failed order, and the remedy for each (RELAY-192).

use std::time::{Duration, Instant};

use instant_acme::{Error, Problem};
use serde::{Deserialize, Serialize};

use crate::text::excerpt;

/// The most characters of a message, which may quote the authority.
const MESSAGE_MAX: usize = 400;

/// The cause of a failed order. The names of the variants are stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FailureCause {
    AuthorityUnreachable,
    /// The TLS handshake with the authority has failed.
    AuthorityHandshake,
    /// The authority has answered with a temporary error of its own.
    AuthorityUnavailable,
    RateLimited,
    /// The relay could not save the order's progress in its own store.
    Store,
    /// The authority could not resolve the relay's host.
    Dns,
    /// The authority could not connect to the relay.
    RelayUnreachable,
    /// The authority has reached a server, but did not get the answer to the challenge.
    WrongAnswer,
    /// The host's CAA records in the DNS forbid this authority to issue a certificate.
    Caa,
    RejectedName,
    RejectedEmail,
    RejectedAccount,
    ExternalAccountRequired,
    /// The authority does not know the requested URL (status 404 or 410).
    NotFound,
    #[default]
    #[serde(other)]
    Other,
}

impl FailureCause {
    /// Classifies a problem by its type (RFC 8555, section 6.7).
    fn of(problem: &Problem) -> Self {
        let subproblems = problem.subproblems.iter().map(|subproblem| &subproblem.r#type);
        subproblems
            .chain([&problem.r#type])
            .find_map(|urn| {
                Some(
                    match urn.as_deref()?.strip_prefix("urn:ietf:params:acme:error:")? {
                        "serverInternal" | "badNonce" => Self::AuthorityUnavailable,
                        "rateLimited" => Self::RateLimited,
                        "dns" => Self::Dns,
                        "connection" => Self::RelayUnreachable,
                        "tls" | "incorrectResponse" => Self::WrongAnswer,
                        "caa" => Self::Caa,
                        "rejectedIdentifier" | "unsupportedIdentifier" => Self::RejectedName,
                        "invalidContact" | "unsupportedContact" => Self::RejectedEmail,
                        "accountDoesNotExist" | "unauthorized" => Self::RejectedAccount,
                        "externalAccountRequired" => Self::ExternalAccountRequired,
                        _ => return None,
                    },
                )
            })
            .unwrap_or_default()
    }

    /// True if the same request may succeed later, so the failure says nothing about the order.
    pub(super) fn is_transient(self) -> bool {
        matches!(
            self,
            Self::AuthorityUnreachable
                | Self::AuthorityHandshake
                | Self::AuthorityUnavailable
                | Self::RateLimited
                | Self::Store
        )
    }

    /// The advice for the operator.
    pub(super) fn remedy(self, host: &str, has_http_port: bool) -> String {
        let ports = if has_http_port {
            "port 443 or 80"
        } else {
            "port 443"
        };

        match self {
            Self::AuthorityUnreachable => {
                "check this machine's outgoing connections, `outbound.proxy` and `tls.acme_directory`".into()
            }
            Self::AuthorityHandshake => {
                "check this machine's clock, and name a private authority's root in SSL_CERT_FILE".into()
            }
            Self::AuthorityUnavailable => "wait until the authority works again".into(),
            Self::RateLimited => format!(
                "wait for the authority's rate limit, and check whether another program orders certificates for {host}"
            ),
            Self::Store => "check that the store is reachable and has free space".into(),
            Self::Dns => format!("give {host} a public DNS record (A or AAAA) with this machine's address"),
            Self::RelayUnreachable => format!(
                "open {ports} in the firewall or forward it to the relay, and check the A and AAAA records of {host}"
            ),
            Self::WrongAnswer => format!(
                "check that {ports} of {host} leads to this relay, and not to a CDN, a proxy or another machine"
            ),
            Self::Caa => format!("allow this authority in the CAA records of {host} and its parent domains"),
            Self::RejectedName => {
                "use a public domain name in `relay.url`, or your own certificate in `tls.certificate_file`"
                    .into()
            }
            Self::RejectedEmail => "correct or remove `tls.acme_email`, and restart the relay".into(),
            Self::RejectedAccount => {
                "if the authority refuses the relay's next account too, ask the authority why".into()
            }
            Self::ExternalAccountRequired => {
                "set `tls.acme_directory` to an authority that needs no external account binding".into()
            }
            Self::NotFound => "check `tls.acme_directory`".into(),
            Self::Other => "correct the cause that the error names".into(),
        }
    }
}

/// A failed step of an order.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct OrderFailure {
    pub(super) cause: FailureCause,
    pub(super) message: String,
    /// The pause that the authority has asked for.
    pub(super) retry_after: Option<Duration>,
    /// True if the authority may have carried out the request.
    pub(super) is_outcome_unknown: bool,
}

impl OrderFailure {
    pub(super) fn new(cause: FailureCause, message: impl AsRef<str>) -> Self {
        Self {
            cause,
            message: excerpt(&message.as_ref().replace(char::is_control, " "), MESSAGE_MAX),
            retry_after: None,
            is_outcome_unknown: false,
        }
    }

    /// The authority has refused a request.
    pub(super) fn of_request(problem: &Problem) -> Self {
        let subproblems = problem.subproblems.iter().map(|subproblem| &subproblem.detail);
        let parts: Vec<&str> = [&problem.detail]
            .into_iter()
            .chain(subproblems)
            .filter_map(Option::as_deref)
            .collect();
        let urn = problem.r#type.as_deref().unwrap_or("an error");
        let name = urn.rsplit(':').next().unwrap_or(urn);
        Self::new(
            FailureCause::of(problem),
            format!("the authority reports {name} ({})", parts.join("; ")),
        )
    }

    /// A challenge has failed. Here, `unauthorized` concerns the answer and not the account.
    pub(super) fn of_challenge(problem: &Problem) -> Self {
        let mut failure = Self::of_request(problem);
        if failure.cause == FailureCause::RejectedAccount {
            failure.cause = FailureCause::WrongAnswer;
        }
        failure
    }
}

impl From<Error> for OrderFailure {
    fn from(error: Error) -> Self {
        match error {
            Error::Api(problem) => Self::of_request(&problem),
            Error::Timeout(next_poll) => Self {
                retry_after: next_poll.map(|time| time.saturating_duration_since(Instant::now())),
                ..Self::new(
                    FailureCause::Other,
                    "the authority has not finished the order yet",
                )
            },
            Error::Json(error) => Self::new(
                FailureCause::Other,
                format!("the server in `tls.acme_directory` sent an answer that is not valid ACME: {error}"),
            ),
            // The HTTP transport passes its own `OrderFailure` through instant-acme in this variant.
            Error::Other(error) => match error.downcast::<Self>() {
                Ok(failure) => *failure,
                Err(error) => Self::new(FailureCause::Other, error.to_string()),
            },
            error => Self::new(FailureCause::Other, error.to_string()),
        }
    }
}

impl From<rcgen::Error> for OrderFailure {
    fn from(error: rcgen::Error) -> Self {
        Self::new(
            FailureCause::Other,
            format!("cannot create the signing request: {error}"),
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{FailureCause, OrderFailure, Problem};

    fn problem(name: &str) -> Problem {
        let urn = format!("urn:ietf:params:acme:error:{name}");
        serde_json::from_value(json!({ "type": urn, "detail": "two\nlines" })).unwrap()
    }

    #[test]
    fn relay_192_each_problem_has_its_remedy_and_only_failed_challenges_mention_ports() {
        for (name, expected) in [
            ("connection", "open port 443 or 80"),
            ("tls", "port 443 or 80 of relay.test leads"),
            ("dns", "DNS record"),
            ("caa", "CAA records"),
            ("rateLimited", "rate limit"),
            ("serverInternal", "works again"),
            ("rejectedIdentifier", "`relay.url`"),
            ("invalidContact", "`tls.acme_email`"),
            ("unauthorized", "next account"),
            ("externalAccountRequired", "external account"),
            ("somethingNew", "the error names"),
        ] {
            let failure = OrderFailure::of_request(&problem(name));
            assert_eq!(
                failure.message,
                format!("the authority reports {name} (two lines)")
            );
            let remedy = failure.cause.remedy("relay.test", true);
            assert!(remedy.contains(expected), "{name}: {remedy}");
            assert_eq!(remedy.contains("443"), expected.contains("443"), "{name}");
            assert!(!failure.cause.remedy("relay.test", false).contains("80"));
        }
        assert_eq!(
            OrderFailure::of_challenge(&problem("unauthorized")).cause,
            FailureCause::WrongAnswer
        );
    }

    #[test]
    fn relay_192_a_compound_problem_has_the_cause_of_its_subproblem() {
        let mut compound = problem("compound");
        let subproblems = json!([{ "type": "urn:ietf:params:acme:error:caa", "detail": "forbidden" }]);
        compound.subproblems = serde_json::from_value(subproblems).unwrap();
        let failure = OrderFailure::of_request(&compound);
        assert_eq!(failure.cause, FailureCause::Caa);
        assert!(failure.message.contains("forbidden"));
    }
}
