//! The open order of a [`CertificateEntry`], and what it costs of the authority's rate limits.
//!
//! An order passes through the [`OrderStage`]s. Then the authority issues the certificate, or the order is closed. The
//! stage in which it is closed decides which limit it counts against.

use serde::{Deserialize, Serialize};

use super::CertificateEntry;
use crate::tls::{
    failure::FailureCause,
    rate_limits::{CONSECUTIVE_FAILURES, FAILED_VALIDATIONS, LOST_CERTIFICATES},
};

/// The seconds without progress after which an order is given up. An error that looks like an outage may
/// concern only this order.
const ORDER_TIMEOUT: i64 = 3600;

/// Replaces `ORDER_TIMEOUT` during an outage if the order has its key, because the certificate may have been issued.
const FINALIZED_ORDER_TIMEOUT: i64 = 86_400;

/// An order that any leader can resume.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct OpenOrder {
    url: String,
    /// The certificate's private key as PEM, once the host is validated.
    key: Option<String>,
    /// The time at which the order was placed, or got its key.
    pub(super) progressed_at: i64,
}

/// How far the open order has come. The stages follow each other in this order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OrderStage {
    /// There is no order, or it has no challenge yet.
    Unchallenged,
    /// The authority may be checking the challenge.
    Validating,
    /// The validation has passed, and the order has its private key. The certificate may have been issued.
    Finalizing,
}

impl CertificateEntry {
    fn order_stage(&self) -> OrderStage {
        if self.order_key().is_some() {
            OrderStage::Finalizing
        } else if self.challenge.is_some() {
            OrderStage::Validating
        } else {
            OrderStage::Unchallenged
        }
    }

    /// Records an order that was just placed, with its URL at the authority.
    pub(in crate::tls) fn open_order(&mut self, url: String, now: i64) {
        self.order = Some(OpenOrder {
            url,
            key: None,
            progressed_at: now,
        });
        self.back_off(now);
    }

    pub(in crate::tls) fn order_url(&self) -> Option<String> {
        self.order.as_ref().map(|order| order.url.clone())
    }

    pub(in crate::tls) fn order_key(&self) -> Option<&str> {
        self.order.as_ref()?.key.as_deref()
    }

    /// Records the certificate's private key, once the validation has passed.
    pub(in crate::tls) fn set_order_key(&mut self, key: String, now: i64) {
        if let Some(order) = &mut self.order {
            order.key = Some(key);
            order.progressed_at = now;
        }
    }

    /// Notes that the authority has refused the order. A finalizing order has then neither failed a validation nor lost
    /// a certificate, so it returns to the stage that counts against no limit.
    pub(in crate::tls) fn note_rejection(&mut self) {
        if self.order_stage() == OrderStage::Finalizing
            && let Some(order) = &mut self.order
        {
            order.key = None;
            self.challenge = None;
        }
    }

    /// Drops the order, and counts what it has cost. No new order is placed before this, so a crash cannot hide
    /// a failure.
    pub(in crate::tls) fn close_order(&mut self, now: i64) {
        match self.order_stage() {
            OrderStage::Unchallenged => {}
            OrderStage::Validating => self.count_failed_validation(now),
            OrderStage::Finalizing => self.usage.spend(&LOST_CERTIFICATES, 1, now),
        }
        self.order = None;
        self.challenge = None;
    }

    /// After a failure, closes an order that has made no progress for too long.
    pub(super) fn close_order_if_stuck(&mut self, cause: FailureCause, now: i64) {
        let timeout = if self.order_stage() == OrderStage::Finalizing && cause.is_transient() {
            FINALIZED_ORDER_TIMEOUT
        } else {
            ORDER_TIMEOUT
        };
        let is_stuck = self
            .order
            .as_ref()
            .is_some_and(|order| now - order.progressed_at >= timeout);
        if is_stuck {
            // An authority can refuse to sign for these reasons without making the order invalid.
            if matches!(
                cause,
                FailureCause::Caa | FailureCause::Dns | FailureCause::RejectedName
            ) {
                self.note_rejection();
            }
            self.close_order(now);
        }
    }

    /// Spends the tokens of a failed validation, backs off, and switches to the other type of challenge.
    fn count_failed_validation(&mut self, now: i64) {
        self.usage.spend(&FAILED_VALIDATIONS, 1, now);
        self.usage.spend(&CONSECUTIVE_FAILURES, 1, now);
        self.back_off_after_validation(now);
        self.failed_validations += 1;
        self.prefers_http = !self.prefers_http;
    }

    /// TLS-ALPN-01 goes first. While the limits allow only one validation at a time, the two challenges alternate.
    pub(in crate::tls) fn choose_first_challenge(&mut self, now: i64) {
        let limits = [&FAILED_VALIDATIONS, &CONSECUTIVE_FAILURES];
        let can_try_both = limits
            .iter()
            .all(|limit| self.usage.available_at(limit, 2) <= now);
        // Otherwise the type stays as the last failed validation has switched it.
        if can_try_both {
            self.prefers_http = false;
        }
    }
}
