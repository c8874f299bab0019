/** Who takes part: organisations with their members, single members with what they sent, and nodes. */

import { memberTransactions, transactionsAddress } from "./activity.mjs";
import { get, network, networkSummary, to } from "./api.js";
import { foundAccounts } from "./asset-tables.mjs";
import { findByName, governance } from "./assets-api.mjs";
import { data, el, facts, hash, number, plural, section, table, wholeHash } from "./dom.js";
import { linkMatrix } from "./links.mjs";
import { LivePart, every } from "./live.mjs";
import { rulesLink } from "./rules.mjs";

const MEMBERS = [["Member"], ["Organisation"], ["Roles", "grow"], ["Key", "wide"]];

const memberRow = ({ name, organisation, key, roles, listed_key: listed }) => [
  [el("a", { href: to.member(key) }, data(name)), listed && el("span", { class: "quiet" }, " (new key)")],
  data(organisation),
  roles.length ? roles.join(", ") : el("span", { class: "quiet" }, "none"),
  hash(key),
];

export async function showMembers(place, signal) {
  const { level, policies, ruled, delegations } = await governance(signal);
  const { organisations, members, revoked_members: revoked = [], nodes, namespaces, membership } = await network();
  const isEdited = revoked.length > 0 || members.some((member) => member.listed_key);
  const powers = (name) => {
    const delegation = delegations.find(({ organisation }) => organisation === name);
    if (!delegation) return el("span", { class: "quiet" }, "nothing");
    return delegation.rotate ? "revoke members and give them new keys" : "revoke members";
  };
  const delegated = (cell) => (delegations.length > 0 ? [cell] : []);
  const runs = (organisation) => nodes.filter((node) => node.organisation === organisation).length;
  place(
    "Members",
    el("h1", {}, "Members"),
    el(
      "p",
      { class: "quiet" },
      "According to the membership in ",
      el("a", { href: to.block(membership) }, `block ${number(membership)}`),
      isEdited && ", and the edits that organisations have made",
      `. The network is at protocol level ${level}.`,
    ),
    table(MEMBERS, members.map(memberRow), isEdited ? "All members are revoked." : "This network has no members yet."),
    revoked.length > 0 && section("Revoked members", table(MEMBERS, revoked.map(memberRow))),
    section(
      "Organisations",
      table(
        [["Organisation"], ["Nodes", "number"], ...delegated(["May do alone"]), ["Administrator’s key", "grow"]],
        organisations.map(({ name, key }) => [data(name), number(runs(name)), ...delegated(powers(name)), hash(key)]),
      ),
    ),
    section(
      "Namespaces",
      table(
        [["Namespace"], ["Policy"], ["Who may write", "grow"]],
        namespaces.map(({ name, writers }) => [
          el("a", { href: `#/keys/${name}` }, name),
          policies.get(name) ?? el("span", { class: "quiet" }, "none"),
          [writers.join(", ") || "nobody", ruled.includes(name) && [", subject to ", rulesLink(name)]],
        ]),
      ),
    ),
  );
}

export async function showMember(place, signal, key) {
  const [{ members, revoked_members: revoked = [], nodes, organisations }, { height }] = await Promise.all([
    network(),
    get("/v1/blocks/latest", signal),
  ]);
  const is = (entry) => entry.key === key;
  const inForce = members.find(is) ?? members.find((member) => member.listed_key === key);
  const member = inForce ?? revoked.find(is);
  const [node, organisation] = [nodes.find(is), organisations.find(is)];
  const known = member ?? node ?? organisation;
  const standing = inForce ? "Member" : "Revoked member";
  const role = member ? standing : node ? "Node" : organisation ? "Organisation" : "Unknown key";
  const owner = (member ?? organisation) && `${member ? "member" : "organisation"}:${(member ?? organisation).name}`;
  const owned = owner && (await findByName(owner, signal));
  const sent = !node && !organisation && memberTransactions(member?.name ?? key, Number(height), signal);
  const all = el("a", { href: transactionsAddress({ member: member?.name ?? key }) }, "all");
  place(
    known ? known.name : "Key",
    el("p", { class: "quiet over" }, role),
    el("h1", {}, known ? data(known.name) : "Not in the current membership"),
    member && !inForce && el("p", { class: "alarm" }, "This member is revoked, and cannot sign."),
    member && member.key !== key && el("p", { class: "alarm" }, "This key was replaced, and can no longer sign."),
    facts(
      ["Organisation", known?.organisation && data(known.organisation)],
      ["Roles", member && (member.roles.join(", ") || "none")],
      ["Address", node?.address],
      ["Key", wholeHash(key)],
      ["Current key", member && member.key !== key ? wholeHash(member.key, to.member(member.key)) : undefined],
      ["Replaces", member?.listed_key && member.key === key ? wholeHash(member.listed_key) : undefined],
    ),
    owned?.accounts.length > 0 && section("Accounts", foundAccounts(owned)),
    sent && section(["Transactions ", all], sent),
  );
}

export const NODES = [
  ["Node"],
  ["Role"],
  ["Engine", "wide"],
  ["Height", "number"],
  ["Behind", "number"],
  ["Organisation", "wide grow"],
];

/**
 * How far each is behind the highest one in `earlier`, the previous answer, because the heights in one answer differ in
 * age. At first, the second highest is used: only the answering node's height can be much newer than the others.
 */
export function nodeRows(nodes, known, earlier) {
  const heightsOf = (nodes) => nodes.map(({ height }) => Number(height ?? 0));
  const heights = heightsOf(nodes);
  const [, second = 0] = [...heights].sort((a, b) => b - a);
  const top = earlier.length > 0 ? Math.max(...heightsOf(earlier)) : second;
  return nodes.map((node, index) => {
    const lag = Math.max(0, top - heights[index]);
    const { organisation } = known.find(({ name }) => name === node.name) ?? node;
    const behind =
      node.height === null || node.height === undefined
        ? el("span", { class: "warn" }, "unknown")
        : lag === 0
          ? "–"
          : el("span", { class: lag > 100 ? "warn" : "" }, plural(lag, "block"));
    return [
      data(node.name),
      el("span", { class: `role ${node.role}` }, node.role ?? "unknown"),
      node.engine ?? el("span", { class: "quiet" }, "unknown"),
      number(node.height ?? "–"),
      behind,
      organisation ? data(organisation) : "–",
    ];
  });
}

export async function showNodes(place, signal) {
  const { nodes: known } = await networkSummary();
  const [live, teller] = [new LivePart(signal), new LivePart(signal)];
  const alarm = el("div");
  let earlier = [];
  const draw = async () => {
    const [{ nodes }, own] = await Promise.all([get("/v1/nodes", signal), get("/v1/status", signal)]);
    const { level } = await governance(signal);
    // An alarm does not wait for the reader.
    const accused = el("div", {}, accusation(own));
    if (accused.textContent !== alarm.textContent) alarm.replaceChildren(accused);
    const rows = nodeRows(nodes, known, earlier);
    earlier = nodes;
    live.update(() => live.content.replaceChildren(table(NODES, rows), ...linkMatrix(nodes)));
    const report = section(["Reporting node: ", data(own.name)], ownFacts(own, level));
    teller.update(() => teller.content.replaceChildren(report));
  };
  await draw();
  const places = known.map(({ name, address, key, slot }) => [
    data(name),
    number(slot),
    data(address),
    hash(key, to.member(key)),
  ]);
  const columns = [["Node"], ["Slot", "number"], ["Address", "grow"], ["Key", "wide"]];
  const addresses = section("Addresses and keys", table(columns, places));
  place("Nodes", el("h1", {}, "Nodes"), alarm, live.element, addresses, teller.element);
  every(2000, draw, signal);
}

function accusation({ accused }) {
  if (!accused?.length) return [];
  const lies = accused.map(({ slot, lie }) => `slot ${slot} (${lie})`).join(", ");
  return [el("p", { class: "alarm", role: "alert" }, `There is evidence of misbehaviour by: ${lies}`)];
}

function ownFacts({ executed, certified, waiting, version, tip, engine }, level) {
  return facts(
    ["Executed", `up to block ${number(executed)}`],
    ["Certified", certified ? `up to block ${number(certified)}` : "nothing yet"],
    ["Waiting", plural(waiting ?? 0, "transaction")],
    ["Version", version],
    ["Engine", engine],
    ["Protocol level", level],
    ["Last block", hash(tip, to.block(tip))],
  );
}
