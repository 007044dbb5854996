//! Builds Huffman codes of a limited length from the weights of symbols.

use super::Code;

/// The lengths of Huffman's codes for these weights, but of at most `max` bits. A weight of 0 gets none.
pub(super) fn code_lengths<const N: usize>(weights: &[u32; N], max: u8) -> [u8; N] {
    let mut leaves: Vec<(u32, usize)> = weights
        .iter()
        .copied()
        .zip(0..)
        .filter(|(weight, _)| *weight > 0)
        .collect();
    if let [(_, only)] = leaves[..] {
        // A Huffman tree needs two leaves, so add a dummy symbol: 0, or 1 if the only symbol is 0.
        leaves.push((0, usize::from(only == 0)));
    }
    leaves.sort_unstable();

    let mut lengths = [0; N];
    // Raising the smallest weights makes the tree flatter. Raise them until no code is too long.
    for least in (0..u32::BITS).map(|power| 1 << power) {
        let depths = depths(
            leaves
                .iter()
                .map(|(weight, _)| u64::from(*weight).max(least))
                .collect(),
        );
        if depths.iter().all(|depth| *depth <= max) {
            for ((_, symbol), depth) in leaves.iter().zip(depths) {
                lengths[*symbol] = depth;
            }
            break;
        }
    }
    lengths
}

/// The depth of each node in Huffman's tree over ascending weights. The leaves come first.
fn depths(mut weights: Vec<u64>) -> Vec<u8> {
    let leaves = weights.len();
    let mut parents = vec![0; 2 * leaves - 1];

    // Each parent joins the two lightest nodes that have no parent yet. Inner nodes arise in ascending order too, so
    // the lightest node is either the next leaf or the next inner node. `inner == parent` means that no inner node is
    // free.
    let mut leaf = 0;
    let mut inner = leaves;
    for parent in leaves..parents.len() {
        let mut sum = 0;
        for _ in 0..2 {
            let is_leaf = leaf < leaves && (inner == parent || weights[leaf] <= weights[inner]);
            let child = if is_leaf { &mut leaf } else { &mut inner };
            parents[*child] = parent;
            sum += weights[*child];
            *child += 1;
        }
        weights.push(sum);
    }

    let mut depths = vec![0; parents.len()];
    for node in (0..parents.len() - 1).rev() {
        depths[node] = depths[parents[node]] + 1;
    }
    depths
}

/// The codes that follow from their lengths (RFC 1951, 3.2.2).
pub(super) fn codes<const N: usize>(lengths: &[u8; N]) -> [Code; N] {
    let mut next = [0_u16; 16];
    for &length in lengths.iter().filter(|length| **length > 0) {
        next[usize::from(length)] += 1;
    }

    // Turn the number of codes of each length into the first code of that length.
    let mut first = 0;
    for count in &mut next[1..] {
        (*count, first) = (first, (first + *count) << 1);
    }

    lengths.map(|length| match length {
        0 => Code::NONE,
        length => {
            let code = next[usize::from(length)];
            next[usize::from(length)] += 1;
            // Huffman codes are written with their highest bit first, unlike all other fields.
            Code::new((code.reverse_bits() >> (16 - length)).into(), length.into())
        }
    })
}
