//! The trace of OpenTelemetry to which a job belongs (CJ-16), in the format of W3C Trace Context.

use std::collections::HashMap;

use opentelemetry::propagation::TextMapPropagator;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

/// The name of the header that has a trace's id and that of a span.
const PARENT: &str = "traceparent";

/// The context of the current span, if it is recorded.
pub(crate) fn current() -> Option<String> {
    let mut headers = HashMap::new();
    TraceContextPropagator::new().inject_context(&Span::current().context(), &mut headers);
    headers.remove(PARENT)
}

/// Makes a span the child of the one in which its job was enqueued.
pub fn follow(span: &Span, context: Option<&str>) {
    if let Some(context) = context {
        let headers = HashMap::from([(PARENT.to_owned(), context.to_owned())]);
        let parent = TraceContextPropagator::new().extract(&headers);
        // Without a layer for OpenTelemetry there is no trace to follow.
        let _untraced = span.set_parent(parent);
    }
}
