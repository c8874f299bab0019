/** Words for what a verified state proof shows. */

import type { ProvenAnswer } from "../src/any-proof.js";
import type { Data } from "../src/responses.js";
import type { ProvenPeriod } from "../src/time-proof.js";
import { type Answer, type Fact, entryName, exactTime, quoted, timeText, verdict } from "./answer.js";
import { contentFact, judgeDocument } from "./document.js";

/** `document` is the fingerprint of the reader's document. */
export function describeState(proven: ProvenAnswer, document: string | null, period: ProvenPeriod | null): Answer {
  const entries = entriesOf(proven);
  const values = entries.map(({ value }) => value);
  const [headline, question] = describeQuestion(proven, entries.length);
  const advice = "The proof is genuine. Check below what it is about. Things may have changed since.";
  const answer = judgeDocument("proof", values, document) ?? verdict("open", headline, advice);
  const { namespace } = proven;
  const listed = entries.map(({ key, value }): Fact[] => [["Entry", entryName(namespace, key)], contentFact(value)]);
  const first = [whenFact(proven, period), ...question];
  answer.sections.push({ heading: "What the proof shows", groups: [first, ...listed] });
  return answer;
}

function whenFact({ time, certified }: ProvenAnswer, period: ProvenPeriod | null): Fact {
  const clock = "by the network’s clock";
  if (period) return ["Period", `From ${exactTime(period.from)} until ${exactTime(period.until)}, ${clock}`];
  if (time !== null) return ["As of", `${timeText(time)}, ${clock}`];
  const advice = "For the date, ask for the file that ends in .time.";
  return ["As of", `An earlier moment, before ${timeText(certified.header.time)}. ${advice}`];
}

function entriesOf(proven: ProvenAnswer): { key: Data; value: Data }[] {
  if (proven.kind === "range") return proven.entries;
  return proven.kind === "key" && proven.value !== null ? [{ key: proven.key, value: proven.value }] : [];
}

/** A headline, and the facts that the entries do not give. */
function describeQuestion(proven: ProvenAnswer, count: number): [string, Fact[]] {
  if (proven.kind === "key") {
    if (count > 0) return ["This proof shows what an entry held", []];
    const name = entryName(proven.namespace, proven.key);
    return ["This proof shows that an entry did not exist", [["Missing entry", name]]];
  }
  if (proven.kind === "range") {
    const after = proven.after === null ? "" : `, after ${quoted(proven.after)}`;
    const facts: Fact[] = [
      ["Asked for", `Entries that begin with ${entryName(proven.namespace, proven.prefix)}${after}`],
      ["Found", proven.more ? `${count}, and more that the proof does not show` : `${count}, and no others`],
    ];
    return [`This proof shows ${proven.more ? "part of a" : count > 0 ? "a" : "an empty"} list of entries`, facts];
  }
  const asset = quoted(proven.asset);
  const facts: Fact[] = [
    ["Account", `${quoted(proven.account)}, for ${asset}`],
    ["First issuer", `${quoted(proven.issuer)}, in ${quoted(proven.namespace)}`],
  ];
  if (proven.available === null) return ["This proof shows that an account was not open", facts];
  facts.push(["Available", `${proven.available} ${asset}`], ["On hold", `${proven.held} ${asset}`]);
  return ["This proof shows the balance of an account", facts];
}
