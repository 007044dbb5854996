//! Posts events to a web hook, signed as the Standard Webhooks specification describes.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use esker_coord_runtime::{Attempt, JobError, engine};
use esker_external::{Connector, send};
use esker_nostr::{Canonical, EventFields};
use hmac::{Hmac, KeyInit as _, Mac as _};
use hyper::{HeaderMap, Request, StatusCode, Uri};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use tokio::time::{Instant, timeout};

use super::Hook;
use crate::{http::response, node::Node, services::ServiceError, settings::DAY, text::duration};

/// The pause that a web hook's server asks for, up to a day.
fn retry_after(headers: &HeaderMap, now: i64) -> Option<i64> {
    response::retry_after(headers, now, DAY)
}

/// The progress of a job that waits for the end of a pause. If the job comes back earlier, an operator has started it,
/// and any node delivers it (RELAY-268).
#[derive(Serialize, Deserialize)]
struct Deferral {
    /// The store's time.
    deferred_until: i64,
}

impl Deferral {
    async fn note(job: &Attempt, seconds: u64) -> Result<Duration, JobError> {
        let deferred_until = job
            .claimed_at
            .unwrap_or_default()
            .saturating_add_unsigned(seconds);
        job.report(&Self { deferred_until }).await?;
        Ok(Duration::from_secs(seconds))
    }

    async fn is_cut_short(node: &Node, job: &Attempt) -> Result<bool, JobError> {
        let details = engine(&node.coordination)
            .job_details(job.queue.clone(), job.id)
            .await?;
        let deferral =
            details.and_then(|details| serde_json::from_str::<Self>(&details.facts.progress?).ok());
        Ok(deferral.is_some_and(|deferral| job.claimed_at < Some(deferral.deferred_until)))
    }
}

/// The URL of a web hook, and its secret.
#[derive(Clone)]
pub(super) struct Endpoint {
    url: Uri,
    secret: Vec<u8>,
    /// The end of a pause that the server has asked for.
    paused_until: Arc<Mutex<Option<Instant>>>,
}

impl Endpoint {
    pub(super) fn new(url: &str, secret: &str) -> Result<Self, String> {
        let is_plain = |url: &Uri| {
            url.authority()
                .is_some_and(|authority| !authority.as_str().contains('@'))
        };
        let url = url
            .parse()
            .ok()
            .filter(|url: &Uri| matches!(url.scheme_str(), Some("http" | "https")) && is_plain(url));
        let url = url.ok_or("its URL must begin with `https://` or `http://`, and have no user name")?;
        if url.scheme_str() == Some("https") && !cfg!(feature = "tls") {
            return Err("this build has no TLS support; enable the feature `tls`".into());
        }

        let secret = secret
            .strip_prefix("whsec_")
            .and_then(|secret| STANDARD.decode(secret).ok());
        let secret = secret.filter(|secret| (24..=64).contains(&secret.len()));
        let secret = secret.ok_or("its secret must be `whsec_` and 24 to 64 bytes in base64; make one with `echo whsec_$(openssl rand -base64 32)`")?;
        Ok(Self {
            url,
            secret,
            paused_until: Arc::default(),
        })
    }

    /// The value of the header `webhook-signature`.
    fn signature(&self, id: &str, time: i64, body: &[u8]) -> String {
        let mac = Hmac::<Sha256>::new_from_slice(&self.secret).expect("a key may have any length");
        let signature = mac
            .chain_update(format!("{id}.{time}."))
            .chain_update(body)
            .finalize();
        format!("v1,{}", STANDARD.encode(signature.into_bytes()))
    }

    /// Posts a job's event. Succeeds on a status of 2xx. After 410 the job is dead at once. Redirects are not followed.
    /// A `Retry-After` header pauses all of this node's deliveries to the endpoint.
    pub(super) async fn deliver(&self, hook: &Hook, node: &Node, job: &Attempt) -> Result<(), JobError> {
        let now = node.clock.now();
        let paused_until = *self.paused_until.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(left) = paused_until.and_then(|until| until.checked_duration_since(Instant::now())) {
            if !Deferral::is_cut_short(node, job).await? {
                return Err(JobError::snooze_for(
                    Deferral::note(job, left.as_secs() + 1).await?,
                ));
            }
            *self.paused_until.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }

        let answered = timeout(
            hook.timeout,
            self.post(&hook.connector, job.payload.as_bytes(), now),
        )
        .await;
        let seconds = hook.timeout.as_secs().cast_signed();
        let (status, pause) = answered.map_err(|_| {
            JobError::retry(format!("the server did not answer within {}", duration(seconds)))
        })??;

        let error = format!("the server answered {status}");
        match (status, pause) {
            _ if status.is_success() => Ok(()),
            (StatusCode::GONE, _) => Err(JobError::fail(error)),
            (_, None) => Err(JobError::retry(error)),
            (_, Some(pause)) => {
                *self.paused_until.lock().unwrap_or_else(PoisonError::into_inner) =
                    Some(Instant::now() + Duration::from_secs(pause.cast_unsigned()));
                // A short pause must not use up the attempts sooner than the usual back-off does. Jobs count whole
                // seconds, so one more ensures that the pause is over.
                let usual = 5 << (job.attempts - 1).clamp(0, 9);
                let delay = Deferral::note(job, (pause.cast_unsigned() + 1).max(usual)).await?;
                Err(JobError::retry_in(error, delay))
            }
        }
    }

    /// Sends one request. Returns the status, and the seconds of `Retry-After`.
    async fn post(
        &self,
        connector: &Connector,
        event: &[u8],
        now: i64,
    ) -> Result<(StatusCode, Option<i64>), ServiceError> {
        // Every attempt has the same id, so that the receiver can tell a repetition.
        let id = Canonical::new(event).id().to_string();
        let request = Request::post(&self.url)
            .header("content-type", "application/json")
            .header("webhook-id", &id)
            .header("webhook-timestamp", now)
            .header("webhook-signature", self.signature(&id, now, event))
            .body(event.to_vec())?;

        let host = self.url.host().unwrap_or_default();
        let connection = connector.connect(&self.url.to_string()).await;
        let connection = connection.map_err(|error| format!("cannot connect to {host}: {error}"))?;
        let response = send(connection, request, None).await?;
        Ok((response.status(), retry_after(response.headers(), now)))
    }
}

#[cfg(test)]
mod tests {
    use hyper::header::RETRY_AFTER;

    use super::*;

    #[test]
    fn relay_52_the_signature_is_that_of_the_reference_libraries() {
        let endpoint = Endpoint::new("http://localhost/", "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")
            .expect("an endpoint");
        let signature = endpoint.signature(
            "msg_p5jXN8AQM9LWM0D4loKWxJek",
            1_614_265_330,
            br#"{"test": 2432232314}"#,
        );
        assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    }

    #[test]
    fn relay_112_retry_after_is_a_number_or_a_date_and_at_most_a_day() {
        for (text, expected) in [
            ("120", Some(120)),
            ("Tue, 14 Nov 2023 22:14:20 GMT", Some(60)),
            ("Tue, 14 Nov 2023 22:13:00 GMT", None),
            ("86401", Some(DAY)),
            ("0", None),
            ("-5", None),
            ("soon", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]);
            assert_eq!(retry_after(&headers, 1_700_000_000), expected, "{text}");
        }
    }
}
