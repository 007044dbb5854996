//! One attempt to get a certificate (RELAY-133, 191).
//!
//! An attempt has three levels. [`OrderClient::attempt`] stores its beginning and its result. Within that,
//! `order_with_fallback` places further orders after a closed one, and `order_with_retries` resumes a single order after
//! brief failures.

use esker_db_api::Backoff;

use super::{OrderClient, protocol::OrderOutcome};
use crate::{
    services::ServiceError,
    text::duration,
    tls::{
        certificate::Certificate,
        failure::{FailureCause, OrderFailure},
    },
};

/// The orders of an attempt, in the sequence in which it tries them.
#[derive(Clone, Copy)]
enum OrderKind {
    /// An earlier attempt has left it open.
    LeftOver,
    TlsAlpn,
    Http,
}

impl OrderClient {
    /// Orders a certificate, and stores the result.
    pub(super) async fn attempt(&mut self, current: Option<&Certificate>) -> Result<(), ServiceError> {
        let now = self.sync_with_clock();
        // Store the attempt as failed before it begins, so that a new leader also observes its back-off.
        self.entry.begin_attempt(now);
        self.save().await?;

        let ordered = self.order_with_fallback(current).await;
        let now = self.sync_with_clock();
        match ordered {
            Ok(new) => {
                // With a wrong clock, the certificate may not look valid yet. It is stored even so, and
                // `Identity::install_latest` tries again to install it.
                if let Err(error) = self.identity.install(&new.pem) {
                    tracing::warn!(error, "cannot serve the new certificate yet; check the clock");
                }
                self.entry.succeed(new.pem, new.not_after - new.not_before, now);
            }
            Err(error) => {
                self.entry.fail(&error, now);
                let next = duration((self.entry.due_at() - now).max(0));
                let remedy = error
                    .cause
                    .remedy(&self.identity.url.host(), self.authority.has_http_port);
                tracing::error!(%error, remedy, "cannot get a certificate; trying again in {next}");
            }
        }

        // A new certificate must not be lost to an outage.
        let mut backoff = Backoff::default();
        while let Err(error) = self.save().await {
            tracing::warn!(%error, "cannot store the result of ordering a certificate; retrying");
            backoff.wait().await;
        }
        self.identity.install_latest(&self.node).await
    }

    /// Finishes the order of an earlier attempt, then tries TLS-ALPN-01, and then HTTP-01. Each needs an order
    /// of its own, because one failed challenge invalidates an order (RFC 8555, section 7.1.6).
    async fn order_with_fallback(
        &mut self,
        current: Option<&Certificate>,
    ) -> Result<Certificate, OrderFailure> {
        let mut earlier_errors = String::new();
        let mut failure = loop {
            let kind = match self.entry.order_url() {
                Some(_) => OrderKind::LeftOver,
                None if self.uses_http() => OrderKind::Http,
                None => OrderKind::TlsAlpn,
            };
            let failure = match self.order_with_retries(current).await {
                Ok(OrderOutcome::Issued(certificate)) => return Ok(certificate),
                Ok(OrderOutcome::Closed(failure)) => failure,
                Err(failure) => break failure,
            };

            let has_next = match kind {
                OrderKind::LeftOver => true,
                // If the challenge has failed, closing the order has switched the entry to the other type.
                OrderKind::TlsAlpn => self.uses_http(),
                OrderKind::Http => false,
            };
            let now = self.sync_with_clock();
            if !has_next || self.entry.within_limits_at() > now {
                break failure;
            }

            tracing::warn!(error = %failure, "an order of a certificate has failed; placing another");
            if matches!(kind, OrderKind::LeftOver) {
                // This attempt's own orders start with TLS-ALPN-01, if the rate limits leave room for both types.
                self.entry.choose_first_challenge(now);
            } else {
                earlier_errors = format!("{failure}; ");
            }
        };
        failure.message.insert_str(0, &earlier_errors);
        Err(failure)
    }

    /// Resumes one order after brief failures, which therefore never reach the health report.
    async fn order_with_retries(
        &mut self,
        current: Option<&Certificate>,
    ) -> Result<OrderOutcome, OrderFailure> {
        let mut retries = self.client.retries();
        loop {
            let failure = match Box::pin(self.advance(current)).await {
                Ok(outcome) => return Ok(outcome),
                Err(failure) => failure,
            };

            let now = self.sync_with_clock();
            if let Some(pause) = failure.retry_after {
                self.entry.obey_retry_after(pause, now);
                self.save().await?;
            }

            let may_succeed_later = match failure.cause {
                FailureCause::RateLimited => failure.retry_after.is_some(),
                // Any failure of an open order is worth a retry. The authority refuses a step that it has
                // carried out already, and resuming the order reads its actual status.
                cause => cause.is_transient() || self.entry.order_url().is_some(),
            };

            if !may_succeed_later
                || self.entry.within_limits_at() > now
                || !retries.wait(failure.retry_after).await
            {
                return Err(failure);
            }
            tracing::debug!(error = %failure, "resuming the order of a certificate");
        }
    }
}
