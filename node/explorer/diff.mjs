/**
 * The difference between two sequences of strings, with a limit on the work spent on it.
 *
 * The search is Myers' greedy algorithm (https://doi.org/10.1007/BF01840446).
 */

/**
 * Items that both sequences have, followed by items that only one of them has.
 * @typedef {{same: string[], removed: string[], added: string[]}} Run
 */

/**
 * Splits both sequences into runs. If the search needs more than `maxSteps`, everything between the common prefix and
 * the common suffix counts as replaced: the result is still correct, but `isMinimal` is false.
 * @param {string[]} before
 * @param {string[]} after
 * @param {number} maxSteps
 * @returns {{runs: Run[], isMinimal: boolean}}
 */
export function diff(before, after, maxSteps) {
  const shorter = Math.min(before.length, after.length);
  let [prefix, suffix] = [0, 0];
  while (prefix < shorter && before[prefix] === after[prefix]) prefix += 1;
  while (prefix + suffix < shorter && before.at(-1 - suffix) === after.at(-1 - suffix)) suffix += 1;
  const [a, b] = intern([before, after].map((items) => items.slice(prefix, items.length - suffix)));
  const matches = a.length > 0 && b.length > 0 ? findMatches(a, b, maxSteps) : [];
  /** @type {Run[]} */
  const runs = [];
  let [start, x, y] = [0, prefix, prefix];
  for (const [matchX, matchY, length] of [...(matches ?? []), [a.length, b.length, suffix]]) {
    const [endX, endY] = [prefix + matchX, prefix + matchY];
    if (endX > x || endY > y) {
      runs.push({ same: before.slice(start, x), removed: before.slice(x, endX), added: after.slice(y, endY) });
      start = endX;
    }
    [x, y] = [endX + length, endY + length];
  }
  if (start < x) runs.push({ same: before.slice(start, x), removed: [], added: [] });
  return { runs, isMinimal: matches !== null };
}

/**
 * Replaces each distinct string with a number, so that a step takes the same time for long strings as for short ones.
 * @param {string[][]} sequences
 * @returns {number[][]}
 */
function intern(sequences) {
  const ids = new Map();
  return sequences.map((items) => items.map((item) => ids.get(item) ?? ids.set(item, ids.size).get(item)));
}

/**
 * A longest common subsequence as `[index in a, index in b, length]`, in order. Null if it takes over `maxSteps`.
 * @param {number[]} a
 * @param {number[]} b
 * @param {number} maxSteps
 * @returns {number[][] | null}
 */
function findMatches(a, b, maxSteps) {
  // `rounds[edits][removals]` is the furthest index in `a` that so many edits reach. The other edits are insertions.
  /** @type {Int32Array[]} */
  const rounds = [];
  for (let edits = 0, steps = 0; ; edits += 1) {
    const round = new Int32Array(edits + 1);
    rounds.push(round);
    for (let removals = 0; removals <= edits; removals += 1) {
      const [start] = lastEdit(rounds, edits, removals);
      const shift = edits - 2 * removals;
      let x = start;
      while (x < a.length && x + shift < b.length && a[x] === b[x + shift]) x += 1;
      round[removals] = x;
      if (x >= a.length && x + shift >= b.length) return backtrack(rounds, removals);
      steps += 1 + x - start;
      if (steps > maxSteps) return null;
    }
  }
}

/**
 * Chooses between a removal and an insertion as the last edit of a path.
 * @param {Int32Array[]} rounds
 * @param {number} edits
 * @param {number} removals
 * @returns {[number, number]} The index in `a` after that edit, and the number of removals before it.
 */
function lastEdit(rounds, edits, removals) {
  if (edits === 0) return [0, 0];
  const byRemoval = removals > 0 ? rounds[edits - 1][removals - 1] + 1 : -1;
  const byInsertion = removals < edits ? rounds[edits - 1][removals] : -1;
  return byRemoval > byInsertion ? [byRemoval, removals - 1] : [byInsertion, removals];
}

/**
 * The matches along the path that ends in the last round with `removals`.
 * @param {Int32Array[]} rounds
 * @param {number} removals
 * @returns {number[][]}
 */
function backtrack(rounds, removals) {
  const matches = [];
  for (let edits = rounds.length - 1; edits >= 0; edits -= 1) {
    const [start, earlierRemovals] = lastEdit(rounds, edits, removals);
    const length = rounds[edits][removals] - start;
    if (length > 0) matches.push([start, start + edits - 2 * removals, length]);
    removals = earlierRemovals;
  }
  return matches.reverse();
}
