//! BLAKE3 for inputs of one chunk (1,024 bytes), with eight compressions at a time in the lanes of AVX2 registers.
//!
//! The `blake3` crate uses lanes only for the chunks of one long input, and for extended output only with AVX-512. A
//! ledger hashes many short inputs instead. A single chunk needs none of BLAKE3's tree, so this module has only the
//! compression function and its flags: sections 2.2, 2.4 and 2.6 of the BLAKE3 specification.
//!
//! Only code that is inlined into a call of `vectorize` is compiled for AVX2, hence `inline(always)` and plain loops.
#![expect(
    clippy::arithmetic_side_effects,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    reason = "vector addition wraps, indexes are below constant bounds, and no length or counter exceeds 1,024"
)]

use std::hint::black_box;

use blake3::hazmat::{ContextKey, hash_derive_key_context};
use blake3::{BLOCK_LEN, CHUNK_LEN};
use fearless_simd::prelude::*;
use fearless_simd::{Avx2, Level, u8x32, u16x16, u32x8};

use super::{CONTEXT_KEYS, Context, Hash};
use crate::lthash::LTHASH_LENGTH;

const LANES: usize = 8;

/// Compressing all lanes takes about as long as this many compressions by `blake3`.
const PASS_COST: usize = 2;

const CHUNK_START: u32 = 1;
const CHUNK_END: u32 = 1 << 1;
const ROOT: u32 = 1 << 3;
const DERIVE_KEY_MATERIAL: u32 = 1 << 6;

const IV: [u32; 4] = [0x6a09_e667, 0xbb67_ae85, 0x3c6e_f372, 0xa54f_f53a];
const MESSAGE_PERMUTATION: [usize; 16] = [2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8];

/// Byte shuffles that rotate each word right by 16 and by 8 bits.
const ROTATIONS: [[u8; 16]; 2] =
    [[2, 3, 0, 1, 6, 7, 4, 5, 10, 11, 8, 9, 14, 15, 12, 13], [1, 2, 3, 0, 5, 6, 7, 4, 9, 10, 11, 8, 13, 14, 15, 12]];

/// The same word of eight independent compressions.
type Words = u32x8<Avx2>;

/// Returns the proof that the processor has AVX2. An unoptimised build ignores AVX2, because its lanes are far slower
/// than the assembly code of `blake3`.
fn detect() -> Option<Avx2> {
    Level::new().as_avx2().filter(|_| !cfg!(unoptimised))
}

/// Hashes each of `inputs`. Returns `None` if [`detect`] finds no AVX2.
pub(super) fn hash_each(context: Context, inputs: &[&[u8]]) -> Option<Vec<Hash>> {
    let avx2 = detect()?;
    let key = key_of(context);
    let mut hashes = vec![Hash::ZERO; inputs.len()];
    // A group takes as many passes as its longest input has blocks, so similar lengths go together.
    let mut order: Vec<(usize, usize)> = inputs.iter().map(|input| block_count(input)).zip(0..).collect();
    order.sort_unstable_by_key(|(blocks, _)| *blocks);
    let (short, long) = order.split_at(order.partition_point(|(blocks, _)| *blocks <= CHUNK_LEN / BLOCK_LEN));
    for group in short.rchunks(LANES).chain(long.chunks(1)) {
        // A group with too little work goes to `blake3`. That includes each long input, which is a group by itself.
        let passes = group.last().map_or(0, |(blocks, _)| *blocks);
        if group.iter().map(|(blocks, _)| blocks).sum::<usize>() < passes * PASS_COST {
            for (_, index) in group {
                hashes[*index] = Hash::of(context, &[inputs[*index]]);
            }
            continue;
        }
        let lanes: [_; LANES] =
            std::array::from_fn(|lane| group.get(lane).map_or(&[][..], |(_, index)| inputs[*index]));
        let outputs = avx2.vectorize(
            #[inline(always)]
            || transpose(Compression::last_of(avx2, &key, &lanes).output(Words::splat(avx2, 0))[0]),
        );
        for ((_, index), output) in group.iter().zip(outputs) {
            hashes[*index] = Hash(output.to_bytes().into());
        }
    }
    Some(hashes)
}

/// Sets `sum` to the sum of the extended outputs of `inputs`, as 16-bit numbers that wrap. Returns false instead if an
/// input has several chunks, if [`detect`] finds no AVX2, or with AVX-512, with which `blake3` uses sixteen lanes.
pub(crate) fn sum_outputs(context: Context, inputs: &[&[u8]], sum: &mut [u8; LTHASH_LENGTH]) -> bool {
    let Some(avx2) = detect() else {
        return false;
    };
    if is_x86_feature_detected!("avx512vl") || inputs.iter().any(|input| input.len() > CHUNK_LEN) {
        return false;
    }
    avx2.vectorize(
        #[inline(always)]
        || sum_chunk_outputs(avx2, &key_of(context), inputs, sum),
    );
    true
}

/// An input's output blocks are compressions of its last block that differ only in the counter, so each lane takes one.
/// The sums stay in lanes until the end.
#[inline(always)]
fn sum_chunk_outputs(avx2: Avx2, key: &ContextKey, inputs: &[&[u8]], bytes: &mut [u8; LTHASH_LENGTH]) {
    let mut sums = [[[Words::splat(avx2, 0); 8]; 2]; LTHASH_LENGTH / (LANES * BLOCK_LEN)];
    for group in inputs.chunks(LANES) {
        let last = Compression::last_of(avx2, key, group);
        for lane in 0..group.len() {
            let last = last.broadcast(lane);
            let mut counters = Words::from_fn(avx2, |lane| lane as u32);
            for sums in &mut sums {
                let output = last.output(counters);
                for (sum, words) in sums.as_flattened_mut().iter_mut().zip(output.as_flattened()) {
                    *sum = (sum.bitcast::<u16x16<_>>() + words.bitcast::<u16x16<_>>()).bitcast();
                }
                counters += LANES as u32;
            }
        }
    }
    for (blocks, [low, high]) in bytes.chunks_exact_mut(LANES * BLOCK_LEN).zip(&sums) {
        let low = transpose(*low);
        let high = transpose(*high);
        for (lane, block) in blocks.chunks_exact_mut(BLOCK_LEN).enumerate() {
            low[lane].to_bytes().store_slice(&mut block[..32]);
            high[lane].to_bytes().store_slice(&mut block[32..]);
        }
    }
}

fn key_of(context: Context) -> ContextKey {
    let known = CONTEXT_KEYS.get(context as usize).copied();
    known.unwrap_or_else(|| hash_derive_key_context(context.string()))
}

/// An empty input has one block too.
fn block_count(input: &[u8]) -> usize {
    input.len().div_ceil(BLOCK_LEN).max(1)
}

/// The arguments of the compression function in each lane, except the counter.
struct Compression {
    chaining: [Words; 8],
    message: [Words; 16],
    length: Words,
    /// Zero in a lane that has no block.
    flags: Words,
}

impl Compression {
    /// Compresses all but the last block of up to eight inputs, and loads the last ones. Shorter inputs start later, so
    /// that all end together.
    #[inline(always)]
    fn last_of(avx2: Avx2, key: &ContextKey, inputs: &[&[u8]]) -> Self {
        let zero = Words::splat(avx2, 0);
        let mut this = Self { chaining: [zero; 8], message: [zero; 16], length: zero, flags: zero };
        for (word, bytes) in this.chaining.iter_mut().zip(key.as_chunks().0) {
            *word = Words::splat(avx2, u32::from_le_bytes(*bytes));
        }
        let passes = inputs.iter().map(|input| block_count(input)).max().unwrap_or(0);
        for remaining in (1..passes + 1).rev() {
            this.load(avx2, inputs, remaining);
            if remaining > 1 {
                let [next, _] = this.output(zero);
                for (word, next) in this.chaining.iter_mut().zip(&next) {
                    *word = this.flags.simd_eq(zero).select(*word, *next);
                }
            }
        }
        this
    }

    /// Loads the first of the last `remaining` blocks of each input that has that many.
    #[inline(always)]
    fn load(&mut self, avx2: Avx2, inputs: &[&[u8]], remaining: usize) {
        let mut blocks = [[0; BLOCK_LEN]; LANES];
        let mut lengths = [0; LANES];
        let mut flags = [0; LANES];
        let end = if remaining == 1 { CHUNK_END | ROOT } else { 0 };
        for (lane, input) in inputs.iter().enumerate() {
            let Some(number) = block_count(input).checked_sub(remaining) else {
                continue;
            };
            let rest = &input[number * BLOCK_LEN..];
            match rest.first_chunk() {
                Some(whole) => blocks[lane] = *whole,
                None => blocks[lane][..rest.len()].copy_from_slice(rest),
            }
            lengths[lane] = rest.len().min(BLOCK_LEN) as u32;
            flags[lane] = DERIVE_KEY_MATERIAL | end | if number == 0 { CHUNK_START } else { 0 };
        }
        for (half, words) in self.message.as_chunks_mut::<8>().0.iter_mut().enumerate() {
            for (row, block) in words.iter_mut().zip(&blocks) {
                *row = u8x32::from_slice(avx2, &block[32 * half..][..32]).bitcast();
            }
            *words = transpose(*words);
        }
        self.length = lengths.simd_into(avx2);
        self.flags = flags.simd_into(avx2);
    }

    /// Returns the arguments of `lane` in all lanes.
    #[inline(always)]
    fn broadcast(&self, lane: usize) -> Self {
        let [length, flags] = broadcast(&[self.length, self.flags], lane);
        Self { chaining: broadcast(&self.chaining, lane), message: broadcast(&self.message, lane), length, flags }
    }

    /// The compression function. Returns both halves of its output; the first is the next chaining value.
    #[inline(always)]
    fn output(&self, counter: Words) -> [[Words; 8]; 2] {
        let avx2 = counter.simd;
        let mut state = [Words::splat(avx2, 0); 16];
        let mut message = self.message;
        state[..8].copy_from_slice(&self.chaining);
        for (word, constant) in state[8..].iter_mut().zip(IV) {
            *word = Words::splat(avx2, constant);
        }
        state[12] = counter;
        state[14] = self.length;
        state[15] = self.flags;
        // If LLVM knows the shuffles, it moves them before the XORs, which doubles their number.
        let [by_16, by_8] = *black_box(&ROTATIONS);
        let rotations = [u8x32::block_splat(by_16.simd_into(avx2)), u8x32::block_splat(by_8.simd_into(avx2))];
        // Written out, so that the message is permuted at compile time.
        round(&mut state, &mut message, rotations);
        round(&mut state, &mut message, rotations);
        round(&mut state, &mut message, rotations);
        round(&mut state, &mut message, rotations);
        round(&mut state, &mut message, rotations);
        round(&mut state, &mut message, rotations);
        round(&mut state, &mut message, rotations);
        let mut output = [self.chaining; 2];
        for word in 0..8 {
            output[0][word] = state[word] ^ state[word + 8];
            output[1][word] ^= state[word + 8];
        }
        output
    }
}

/// Mixes the columns and then the diagonals of the state, and permutes the message for the next round.
#[inline(always)]
fn round(state: &mut [Words; 16], message: &mut [Words; 16], [by_16, by_8]: [u8x32<Avx2>; 2]) {
    let words = *message;
    mix::<0>(state, &words, by_16, 12);
    mix::<0>(state, &words[1..], by_8, 7);
    mix::<1>(state, &words[8..], by_16, 12);
    mix::<1>(state, &words[9..], by_8, 7);
    for (word, from) in message.iter_mut().zip(&MESSAGE_PERMUTATION) {
        *word = words[*from];
    }
}

/// Half of the function G on the four columns (`SLOPE` 0) or diagonals (1), with every second one of `words`. It rotates
/// first by `shuffle` and then by `bits`.
#[inline(always)]
fn mix<const SLOPE: usize>(state: &mut [Words; 16], words: &[Words], shuffle: u8x32<Avx2>, bits: u32) {
    for a in 0..4 {
        let b = 4 + (a + SLOPE) % 4;
        let c = 8 + (a + 2 * SLOPE) % 4;
        let d = 12 + (a + 3 * SLOPE) % 4;
        state[a] = state[a] + words[2 * a] + state[b];
        state[d] = (state[d] ^ state[a]).swizzle_dyn_within_blocks(shuffle);
        state[c] += state[d];
        let mixed = state[b] ^ state[c];
        state[b] = (mixed >> bits) | (mixed << (32 - bits));
    }
}

#[inline(always)]
fn broadcast<const N: usize>(vectors: &[Words; N], lane: usize) -> [Words; N] {
    let mut copies = *vectors;
    for (copy, words) in copies.iter_mut().zip(vectors) {
        *copy = Words::splat(words.simd, words[lane]);
    }
    copies
}

/// Converts between one vector for each lane and one vector for each word.
#[inline(always)]
fn transpose(mut rows: [Words; 8]) -> [Words; 8] {
    for _ in 0..3 {
        let before = rows;
        for row in 0..4 {
            (rows[2 * row], rows[2 * row + 1]) = before[row].interleave(before[row + 4]);
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise `tests/it/lanes.rs` would compare `blake3` with itself.
    #[test]
    fn the_build_of_the_tests_uses_avx2_if_the_processor_has_it() {
        assert_eq!(detect().is_some(), Level::new().as_avx2().is_some());
    }

    /// [`sum_outputs`] bypasses this code with AVX-512, so no other test reaches it there.
    #[test]
    fn the_extended_output_matches_blake3_on_any_processor_with_avx2() {
        let Some(avx2) = Level::new().as_avx2() else { return };
        let context = Context::StateElement;
        let input = Vec::from_iter((0..251).cycle().take(CHUNK_LEN));
        for length in 0..=CHUNK_LEN {
            let [mut found, mut expected] = [[0; LTHASH_LENGTH]; 2];
            sum_chunk_outputs(avx2, &key_of(context), &[&input[..length]], &mut found);
            crate::hash::Hasher::new(context).update(&input[..length]).finish_into(&mut expected);
            assert_eq!(found, expected, "{length} bytes");
        }
    }
}
