/** Exact conversion between written amounts and integers of an asset's smallest unit. */

/** In whole units of the asset: `"12.50"` or `12n`. */
export type Amount = string | bigint;

export const MAX_UNITS = 10n ** 38n - 1n;
const TOO_LARGE = "an amount has at most 38 digits, including its decimal places";

/** Converts an amount to the smallest unit of an asset with `decimals` places. It never rounds. */
export function parseAmount(amount: Amount, decimals: number): bigint {
  decimals = checkedDecimals(decimals);
  if (typeof amount !== "string" && typeof amount !== "bigint") {
    throw new TypeError(`an amount must be a string or a bigint, such as "12.50", not of type ${typeof amount}`);
  }
  const units = typeof amount === "string" ? fromText(amount, decimals) : amount * 10n ** BigInt(decimals);
  if (units <= 0n) throw new RangeError("an amount must be greater than zero");
  if (units > MAX_UNITS) throw new RangeError(TOO_LARGE);
  return units;
}

/** Like `parseAmount` for a sum that a node reports, which may be zero. */
export function parseTotal(total: string, decimals: number): bigint {
  return /^[0.]+$/.test(total) ? 0n : parseAmount(total, decimals);
}

/** Writes a number of the smallest unit with all decimal places, such as `-0.05`. */
export function formatAmount(units: bigint, decimals: number): string {
  decimals = checkedDecimals(decimals);
  if (!/^-?\d+$/.test(String(units))) throw new TypeError(`units must be a bigint, not '${units}'`);
  const digits = String(units < 0n ? -units : units).padStart(decimals + 1, "0");
  const text = decimals > 0 ? `${digits.slice(0, -decimals)}.${digits.slice(-decimals)}` : digits;
  return units < 0n ? `-${text}` : text;
}

/** A node reports the decimal places as a string. */
function checkedDecimals(decimals: number): number {
  if (/^\d+$/.test(String(decimals))) return Number(decimals);
  throw new TypeError(`decimals must be a whole number, not '${decimals}'`);
}

function fromText(text: string, decimals: number): bigint {
  const shown = JSON.stringify(text.slice(0, 50));
  if (text.includes(","))
    throw new RangeError(`the comma in ${shown} is ambiguous; write an amount like 1000 or 12.50`);
  const [, whole, fraction = "", exponent = "0"] = /^\+?(\d*)(?:\.(\d*))?(?:e([+-]?\d{1,4}))?$/i.exec(text) ?? [];
  if (whole === undefined || whole + fraction === "") {
    throw new RangeError(`${shown} is not an amount; write digits with an optional point, like 1000 or 12.50`);
  }
  // "1.000" means a thousand in some countries.
  const mayBeGrouped = decimals < 3 && /^\+?[1-9]\d{0,2}\.\d{3}$/.test(text);
  const length = Math.max(0, whole.length + decimals + Number(exponent));
  if (mayBeGrouped || /[1-9]/.test((whole + fraction).slice(length))) {
    throw new RangeError(`the asset has only ${decimals} decimal places, and ${shown} has more`);
  }
  const digits = (whole + fraction).slice(0, length).padEnd(length, "0").replace(/^0+/, "");
  if (digits.length > 38) throw new RangeError(TOO_LARGE);
  return BigInt(digits);
}
