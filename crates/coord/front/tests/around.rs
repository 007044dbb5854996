//! Code around handlers: functions, tracing spans, metrics and services of tower (CJ-16).

#![allow(clippy::unwrap_used)]

use std::sync::Mutex;

use esker_coord::{Attempt, CancellationToken, JobError, Queue, QueueOptions, Store, WorkOptions};
use esker_coord_memory::{MemoryEngine, Options};
use esker_testing::log::Log;

/// A queue with these jobs.
async fn queue(jobs: &[&str]) -> Queue {
    let store = Store::new(MemoryEngine::open(Options::default()));
    let queue = store.queue("mails", QueueOptions::default()).unwrap();
    queue.enqueue_batch(jobs.iter().copied()).await.unwrap();
    queue
}

/// Refuses jobs without a text, and hands on the others.
async fn with_text(
    job: &Attempt,
    next: impl AsyncFnOnce(&Attempt) -> Result<(), JobError>,
) -> Result<(), JobError> {
    if job.payload.as_bytes().is_empty() {
        return Err(JobError::fail("no text"));
    }
    next(job).await
}

#[tokio::test]
async fn cj_16_a_function_around_a_handler_can_refuse_jobs() {
    let queue = queue(&["hello", "", "bye"]).await;
    let mails = Mutex::new(Vec::new());
    let send = async |job: &Attempt| {
        mails.lock().unwrap().push(job.payload.as_bytes().to_vec());
        Ok(())
    };
    let report = queue
        .work_ready(async |job: &Attempt| with_text(job, &send).await)
        .await
        .unwrap();
    assert_eq!((report.acked, report.failed), (2, 1));
    assert_eq!(mails.into_inner().unwrap(), [b"hello".to_vec(), b"bye".to_vec()]);
}

/// This function only has to compile.
#[expect(dead_code, reason = "it compiles")]
fn cj_16_a_worker_with_functions_around_its_handler_can_be_spawned(queue: Queue) {
    tokio::spawn(async move {
        let send = async move |job: &Attempt| {
            tokio::task::yield_now().await;
            println!("{}", job.id);
            Ok(())
        };
        let handler = async move |job: &Attempt| with_text(job, &send).await;
        queue
            .work(WorkOptions::default(), handler, CancellationToken::new())
            .await
    });
}

#[tokio::test]
async fn cj_16_a_handler_runs_in_a_span_that_names_the_job() {
    let log = Log::collect();
    let queue = queue(&["hello"]).await;
    let handler = async |_: &Attempt| {
        tracing::info!("sent");
        Ok(())
    };
    queue.work_ready(handler).await.unwrap();
    let log = log.text();
    assert!(
        log.contains("job{queue=mails id=1 attempt=1}: around: sent"),
        "{log}"
    );
}

#[tokio::test]
async fn cj_16_a_service_handles_jobs() {
    use esker_coord::Job;
    use esker_coord_runtime::serve;

    let queue = queue(&["hello", ""]).await;
    let service = tower::service_fn(async |job: Job| match job.payload.as_bytes() {
        [] => Err(JobError::fail("no text")),
        _ => Ok(()),
    });
    let report = queue
        .work_ready(async |job: &Attempt| serve(&service, job).await)
        .await
        .unwrap();
    assert_eq!((report.acked, report.failed), (1, 1));
}

mod measuring {
    use std::{
        collections::BTreeMap,
        sync::{
            Arc, Mutex,
            atomic::{AtomicU64, Ordering::SeqCst},
        },
    };

    use metrics::{
        Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
    };

    use super::{Attempt, CancellationToken, JobError, WorkOptions, queue};

    /// The values of all counters, and the numbers of recorded times, by name and labels.
    #[derive(Default)]
    struct Recorded(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

    struct Times(Arc<AtomicU64>);

    impl HistogramFn for Times {
        fn record(&self, seconds: f64) {
            assert!(seconds >= 0.0);
            self.0.fetch_add(1, SeqCst);
        }
    }

    impl Recorded {
        fn of(&self, key: &Key) -> Arc<AtomicU64> {
            let labels = key
                .labels()
                .map(|label| format!(" {}={}", label.key(), label.value()));
            let name = format!("{}{}", key.name(), labels.collect::<String>());
            self.0.lock().unwrap().entry(name).or_default().clone()
        }
    }

    impl Recorder for Recorded {
        fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
            Counter::from_arc(self.of(key))
        }
        fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
            Gauge::noop()
        }
        fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
            Histogram::from_arc(Arc::new(Times(self.of(key))))
        }
    }

    #[test]
    fn cj_16_a_worker_starts_the_counter_of_each_result_at_zero() {
        let recorded = Recorded::default();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();
        metrics::with_local_recorder(&recorded, || {
            runtime.block_on(async {
                let queue = queue(&["a"]).await;
                let stop = CancellationToken::new();
                let handler = async |_: &Attempt| {
                    stop.cancel();
                    Ok(())
                };
                let working = queue.work(WorkOptions::default(), handler, stop.clone());
                working.await.unwrap();
            });
        });

        let recorded = recorded.0.into_inner().unwrap();
        for result in ["done", "retried", "dead", "released", "lost"] {
            let counter = &recorded[&format!("esker_jobs_total queue=mails result={result}")];
            assert_eq!(counter.load(SeqCst), u64::from(result == "done"), "{result}");
        }
    }

    #[test]
    fn cj_16_metrics_count_each_result_of_a_queue() {
        let recorded = Recorded::default();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        metrics::with_local_recorder(&recorded, || {
            runtime.block_on(async {
                let queue = queue(&["a", "b", "fails"]).await;
                let handler = async |job: &Attempt| match job.payload.as_bytes() {
                    b"fails" => Err(JobError::fail("no")),
                    _ => Ok(()),
                };
                queue.work_ready(handler).await.unwrap();
            });
        });

        let recorded = recorded.0.into_inner().unwrap();
        let recorded: Vec<_> = recorded
            .iter()
            .map(|(name, n)| (name.as_str(), n.load(SeqCst)))
            .collect();
        assert_eq!(
            recorded,
            [
                ("esker_job_seconds queue=mails", 3),
                ("esker_job_wait_seconds queue=mails", 3),
                ("esker_jobs_total queue=mails result=dead", 1),
                ("esker_jobs_total queue=mails result=done", 2),
            ]
        );
    }
}

#[tokio::test]
async fn cj_16_the_span_of_a_job_follows_the_one_in_which_it_was_enqueued() {
    use opentelemetry::trace::TracerProvider;
    use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider};
    use tracing::Instrument;
    use tracing_subscriber::layer::SubscriberExt;

    let exporter = InMemorySpanExporter::default();
    let provider = SdkTracerProvider::builder()
        .with_simple_exporter(exporter.clone())
        .build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
    let _guard = tracing::subscriber::set_default(tracing_subscriber::registry().with(layer));
    let queue = queue(&[]).await;
    let request = tracing::info_span!("request");
    queue.enqueue("x").instrument(request).await.unwrap();
    queue.work_ready(async |_: &Attempt| Ok(())).await.unwrap();

    let spans = exporter.get_finished_spans().unwrap();
    let span = |name| spans.iter().find(|span| span.name == name).unwrap();
    let (request, job) = (span("request"), span("job"));
    assert_eq!(job.span_context.trace_id(), request.span_context.trace_id());
    assert_eq!(job.parent_span_id, request.span_context.span_id());
}
