/**
 * Bytes and values, by section 1 of `ledger/FORMAT.md`. Strict: every value has one encoding, and nothing may be left
 * over. Heights, terms and times are `bigint`; slots and positions are numbers.
 */

/** What was checked is not what it claims to be; the message says why. */
export class Wrong extends Error {
  override name = "Wrong";
}

/** Ends the check unless `holds`; `what` is the sentence that says what is wrong then. */
export function expect(holds: boolean, what: string): asserts holds {
  if (!holds) throw new Wrong(what);
}

/** Adds to such a sentence which part it is about. */
export function about<T>(part: string, check: () => T): T {
  try {
    return check();
  } catch (error) {
    throw error instanceof Wrong ? new Wrong(`${part}: ${error.message}`) : error;
  }
}

/** Bytes that are read from the front. */
export class Source {
  at = 0;
  constructor(readonly data: Uint8Array) {}

  take(count: number): Uint8Array {
    expect(count <= this.data.length - this.at, "it ends too early");
    this.at += count;
    return this.data.slice(this.at - count, this.at);
  }

  byte(): number {
    return this.take(1)[0]!;
  }

  varint(bits: bigint): bigint {
    for (let value = 0n, shift = 0n; ;) {
      const byte = this.byte();
      value |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80) {
        expect(value >> bits === 0n, "a number in it is too great");
        expect(byte > 0 || shift === 0n, "a number in it is longer than it needs to be");
        return value;
      }
      shift += 7n;
      expect(shift < bits, "a number in it does not end");
    }
  }

  length(): number {
    const length = this.varint(64n);
    expect(length <= BigInt(this.data.length - this.at), "it ends too early");
    return Number(length);
  }
}

/** How values of one kind are read, and how they are written: hashes are over encodings. */
export interface Kind<T> {
  read(source: Source): T;
  write(value: T): Uint8Array;
}
/** The values of a kind. */
export type Of<K> = K extends Kind<infer T> ? T : never;

export function decode<T>(kind: Kind<T>, data: Uint8Array, most = 2 ** 20): T {
  expect(data.length <= most, `it has more than ${most} bytes`);
  const source = new Source(data);
  const value = kind.read(source);
  expect(source.at === data.length, "bytes are left over in it");
  return value;
}

export function joined(...parts: Uint8Array[]): Uint8Array {
  const whole = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  let at = 0;
  for (const part of parts) {
    whole.set(part, at);
    at += part.length;
  }
  return whole;
}

/** As in the order of the ledger: by bytes, and the shorter one first where one begins with the other. */
export function compare(a: Uint8Array, b: Uint8Array): number {
  const at = a.findIndex((byte, index) => byte !== b[index]);
  return at < 0 ? a.length - b.length : at < b.length ? a[at]! - b[at]! : 1;
}

export const same = (a: Uint8Array, b: Uint8Array): boolean => compare(a, b) === 0;

export function toHex(data: Uint8Array): string {
  return Array.from(data, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

export function fromHex(text: string): Uint8Array {
  if (!/^([0-9a-f]{2})*$/.test(text)) throw new Wrong(`'${text.slice(0, 80)}' is not in lower-case hex digits`);
  return Uint8Array.from(text.match(/../g) ?? [], (digits) => parseInt(digits, 16));
}

export function networkId(digits: string): Uint8Array {
  expect(digits.length === 64, `a network id must have 64 hex digits, not ${digits.length}`);
  return fromHex(digits);
}

function varint(number: bigint): Uint8Array {
  const bytes = [];
  for (; number > 0x7fn; number >>= 7n) bytes.push(Number(number & 0x7fn) | 0x80);
  return Uint8Array.from([...bytes, Number(number)]);
}

/** Those values of `kind` for which `holds` is true. */
export function only<T>(kind: Kind<T>, holds: (value: T) => boolean, what: string): Kind<T> {
  const read = (source: Source) => {
    const value = kind.read(source);
    expect(holds(value), `${what} in it is not within the limits`);
    return value;
  };
  return { read, write: kind.write };
}

export const nothing: Kind<null> = { read: () => null, write: () => new Uint8Array() };
export const u8: Kind<number> = { read: (source) => source.byte(), write: (value) => Uint8Array.of(value) };
export const u32: Kind<number> = {
  read: (source) => Number(source.varint(32n)),
  write: (value) => varint(BigInt(value)),
};
export const u64: Kind<bigint> = { read: (source) => source.varint(64n), write: varint };
const bit = only(u8, (byte) => byte <= 1, "a bool");
export const boolean: Kind<boolean> = {
  read: (source) => bit.read(source) === 1,
  write: (value) => Uint8Array.of(Number(value)),
};
export const version1 = only(u8, (version) => version === 1, "a version");
/** The format of chains that the BFT engine orders (section 31). */
export const BFT_FORMAT = 3;
/** The version of a genesis and of all headers of its chain. */
export const chainFormat = only(u8, (version) => [1, 2, BFT_FORMAT].includes(version), "a version");
export const version2 = only(u8, (version) => version === 2, "a version");
export const blob: Kind<Uint8Array> = {
  read: (source) => source.take(source.length()),
  write: (data) => joined(varint(BigInt(data.length)), data),
};
export const text: Kind<string> = {
  read: (source) => {
    try {
      return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(blob.read(source));
    } catch (error) {
      throw error instanceof Wrong ? error : new Wrong("a text in it is not UTF-8");
    }
  },
  write: (value) => blob.write(new TextEncoder().encode(value)),
};

export const fixed = (length: number): Kind<Uint8Array> => ({
  read: (source) => source.take(length),
  write: (data) => data,
});

export const listing = <T>(kind: Kind<T>): Kind<T[]> => ({
  read: (source) => Array.from({ length: source.length() }, () => kind.read(source)),
  write: (values) => joined(varint(BigInt(values.length)), ...values.map(kind.write)),
});

export const option = <T>(kind: Kind<T>): Kind<T | null> => ({
  read: (source) => (boolean.read(source) ? kind.read(source) : null),
  write: (value) => (value === null ? Uint8Array.of(0) : joined(Uint8Array.of(1), kind.write(value))),
});

export function structure<F extends Record<string, Kind<any>>>(fields: F): Kind<{ [N in keyof F]: Of<F[N]> }> {
  const kinds = Object.entries(fields);
  return {
    read: (source) => Object.fromEntries(kinds.map(([name, kind]) => [name, kind.read(source)])) as any,
    write: (value) => joined(...kinds.map(([name, kind]) => kind.write(value[name]))),
  };
}

/** A pair: the name of the variant, and its content, which is null where it has no fields. */
export function variants<V extends Record<string, Kind<any>>>(
  variants: V,
): Kind<{ [N in keyof V & string]: [N, Of<V[N]>] }[keyof V & string]> {
  const names = Object.keys(variants);
  return {
    read: (source) => {
      const name = names[u32.read(source)];
      expect(name !== undefined, "it has an unknown variant");
      return [name, variants[name]!.read(source)] as any;
    },
    write: ([name, content]) => joined(u32.write(names.indexOf(name)), variants[name]!.write(content)),
  };
}

/** A choice in which no variant has fields: the name alone. */
export function choice<N extends string>(...names: N[]): Kind<N> {
  const pair = variants(Object.fromEntries(names.map((name) => [name, nothing])));
  return { read: (source) => pair.read(source)[0] as N, write: (name) => pair.write([name, null]) };
}
