//! Chooses the segments to merge. A merge takes memory for each of its documents, so segments stop growing (STORE-S08).

use tantivy::{
    SegmentMeta,
    merge_policy::{LogMergePolicy, MergeCandidate, MergePolicy},
};

/// The most documents that a merge writes.
const MOST_DOCUMENTS: u32 = 1_000_000;
/// A segment is rewritten once more than this share of its documents was removed.
const MOST_REMOVED: f32 = 0.5;
/// Smaller segments count as equally large. A relay commits a few documents each second, so with tantivy's
/// default of 10,000, it would rewrite about that many documents every eight seconds.
const SMALLEST_LEVEL: u32 = 500;

/// Merges segments of similar sizes, as far as they fit into [`MOST_DOCUMENTS`].
#[derive(Debug)]
pub(crate) struct BoundedMerges;

impl MergePolicy for BoundedMerges {
    fn compute_merge_candidates(&self, segments: &[SegmentMeta]) -> Vec<MergeCandidate> {
        let mut similar = LogMergePolicy::default();

        // A segment with more than half of the limit is not merged for its size again.
        similar.set_max_docs_before_merge(MOST_DOCUMENTS as usize / 2);
        similar.set_min_layer_size(SMALLEST_LEVEL);
        similar.set_del_docs_ratio_before_merge(MOST_REMOVED);

        let mut merges = similar.compute_merge_candidates(segments);

        // Each merge keeps only as many of its inputs as fit.
        for MergeCandidate(inputs) in &mut merges {
            let mut documents = 0;
            inputs.retain(|id| {
                let segment = segments.iter().find(|segment| segment.id() == *id);
                documents += segment.map_or(0, SegmentMeta::num_docs);
                documents <= MOST_DOCUMENTS
            });
        }
        merges
    }
}

#[cfg(test)]
mod tests {
    use tantivy::{Index, index::SegmentId, schema::Schema};

    use super::*;

    /// The number of inputs of each merge, for segments with these documents and removals.
    fn inputs(count: usize, documents: u32, removed: u32) -> Vec<usize> {
        let index = Index::create_in_ram(Schema::builder().build());
        let segment = |_| {
            index
                .new_segment_meta(SegmentId::generate_random(), documents)
                .with_delete_meta(removed, 1)
        };
        let merges = BoundedMerges.compute_merge_candidates(&(0..count).map(segment).collect::<Vec<_>>());
        merges.iter().map(|merge| merge.0.len()).collect()
    }

    #[test]
    fn store_s08_no_merge_writes_more_than_a_million_documents() {
        assert_eq!(inputs(8, 1_000, 0), [8]);
        assert_eq!(inputs(200, 30_000, 0), [33]);
        assert_eq!(inputs(8, 500_000, 0), [2]);
        assert!(inputs(8, 500_001, 0).is_empty());
    }

    #[test]
    fn store_s08_small_commits_rewrite_each_document_a_few_times_and_leave_few_segments() {
        let index = Index::create_in_ram(Schema::builder().build());
        let segment = |documents| index.new_segment_meta(SegmentId::generate_random(), documents);
        let commits = 1_000;

        for per_commit in [20, 100, 1_000] {
            let mut segments = Vec::new();
            let mut rewritten = 0;
            for _ in 0..commits {
                segments.push(segment(per_commit));
                while let Some(MergeCandidate(ids)) = BoundedMerges.compute_merge_candidates(&segments).pop()
                {
                    let merged = segments.extract_if(.., |segment| ids.contains(&segment.id()));
                    let documents: u32 = merged.map(|segment| segment.num_docs()).sum();
                    rewritten += documents;
                    segments.push(segment(documents));
                }
                assert!(segments.len() <= 28, "{} segments", segments.len());
            }
            assert!(rewritten <= 5 * commits * per_commit, "{per_commit}: {rewritten}");
        }
    }

    #[test]
    fn store_s08_a_segment_is_rewritten_once_most_of_it_was_removed() {
        assert!(inputs(1, 1_000_000, 400_000).is_empty());
        assert_eq!(inputs(1, 1_000_000, 600_000), [1]);
    }
}
