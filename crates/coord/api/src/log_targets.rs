//! The targets of log events and spans. Applications filter by them, so they stay as they were released,
//! wherever the code moves (REL-02).

pub(crate) const ATTEMPT: &str = "esker_coord_api::work::attempt";
pub(crate) const CHANGES: &str = "esker_coord_api::work::changes";
pub(crate) const CLAIM_LOOP: &str = "esker_coord_api::work::claim_loop";
pub(crate) const CONSUMER: &str = "esker_coord_api::consumer";
pub(crate) const DECLARATIONS: &str = "esker_coord_api::declarations";
pub(crate) const DECLINE: &str = "esker_coord_api::work::decline";
pub(crate) const DISPATCHER: &str = "esker_coord_api::work::dispatcher";
pub(crate) const LOCK: &str = "esker_coord_api::lock";
pub(crate) const MAINTENANCE: &str = "esker_coord_api::work::maintenance";
pub(crate) const PRESENCE: &str = "esker_coord_api::work::presence";
pub(crate) const RUN: &str = "esker_coord_api::work::run";
pub(crate) const SCHEDULER: &str = "esker_coord_api::scheduler";
pub(crate) const START: &str = "esker_coord_api::work::start";
pub(crate) const STOP: &str = "esker_coord_api::stop";
pub(crate) const STREAM: &str = "esker_coord_api::stream";
pub(crate) const VERDICT: &str = "esker_coord_api::work::verdict";
pub(crate) const WORKER: &str = "esker_coord_api::work::worker";
pub(crate) const WORKER_FAILURES: &str = "esker_coord_api::work::worker::failures";
pub(crate) const WORKER_WORKFLOW: &str = "esker_coord_api::work::worker::workflow";
pub(crate) const WORKFLOW: &str = "esker_coord_api::work::workflow";

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    /// Returns the number of log statements in a folder, each of which must name its target.
    fn check_folder(folder: &Path) -> usize {
        let mut statements = 0;
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                statements += check_folder(&path);
                continue;
            }

            let source = fs::read_to_string(&path).unwrap();
            for level in ["error", "warn", "info", "debug", "trace", "info_span"] {
                for arguments in source.split(&format!("tracing::{level}!(")).skip(1) {
                    let has_target = arguments.trim_start().starts_with("target: log_targets::");
                    assert!(has_target, "{}", path.display());
                    statements += 1;
                }
            }
        }
        statements
    }

    #[test]
    fn rel_02_no_log_target_follows_the_path_of_its_file() {
        assert!(check_folder(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src")) > 30);
    }
}
