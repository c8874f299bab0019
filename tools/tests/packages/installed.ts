/** Is compiled against the installed TypeScript package. tsc fails if an expected error does not occur. */

import { Asset, type Client, type Event, type OperationRecord, put } from "quipu-client";

export async function useTypes(client: Client): Promise<void> {
  // @ts-expect-error: a value is a string or bytes
  put("key", 100);
  // @ts-expect-error: an amount is not a number
  await new Asset(client, "cash", "EUR").transfer(12.5, { payee: "bob", id: "1" });
  for await (const event of client.watch()) {
    // Programs written for untyped events still compile.
    const untyped: Event = event;
    console.log(untyped.data.anything, event.data.id);
    if (event.kind === "transaction") {
      event.data.operations satisfies OperationRecord[];
      event.data.member satisfies string | null;
    } else {
      event.data.hash satisfies string;
      // @ts-expect-error: a block has no sender
      event.data.sender satisfies string;
    }
  }
  for (const outcome of await client.submitMany([put("key", "value")])) {
    // @ts-expect-error: it may be an error
    console.log(outcome.height);
    if (!(outcome instanceof Error)) outcome.height satisfies string;
  }
}
