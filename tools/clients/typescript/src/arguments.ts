/**
 * Checks the arguments of public calls at run time. JavaScript ignores a surplus argument and an unknown property, so
 * `submit(put(...), require(...))` would otherwise lose its condition, and `{ namspace }` would read another namespace.
 */

/** The names of a call's options, or "any" if they are the parameters of a URL. */
type Names = readonly string[] | "any";

/**
 * For each method that has parameters: the index at which its options are or would be, and their names. The compiler
 * demands an entry for each, and "throws" for those that return no promise and so cannot reject.
 */
type Signatures<T> = {
  [K in keyof T & string as HasParameters<T[K]> extends true ? K : never]: T[K] extends (
    ...given: never[]
  ) => Promise<unknown>
    ? [index: number, names: Names]
    : [index: number, names: Names, "throws"];
};
type HasParameters<F> = F extends (...given: infer P) => unknown ? (P extends [] ? false : true) : false;

/** The options of `Client.submit`, and of every call that builds on it. */
export const SUBMIT_OPTIONS = ["memo", "lifetimeMs", "wait", "lockTimeoutMs", "precheck"];

/** Marks options that the outermost call has checked. It hands them to calls that each know only some of them. */
const CHECKED = Symbol("checked");
const warnings = new Set<string>();

/** Unlike `instanceof`, this recognises values from another frame or VM context. */
export const typeOf = (value: unknown): string => Object.prototype.toString.call(value).slice("[object ".length, -1);

export function warnOnce(text: string): void {
  if (!warnings.has(text)) console.warn(text);
  warnings.add(text);
}

/** Throws unless `options` is an object, or absent, and is the last argument. Warns of unknown options. */
export function checkOptions(call: string, names: Names, options: unknown, ...surplus: unknown[]): void {
  const isObject = options === undefined || ["Object", "Module"].includes(typeOf(options));
  const wrong = isObject ? surplus.find((argument) => argument !== undefined && argument !== null) : options;
  if (wrong !== undefined) {
    const fault = isObject || names.length === 0 ? "too many arguments" : `options that are of type ${typeOf(options)}`;
    throw new TypeError(`${call} got ${fault}; ${advice(wrong, names)}`);
  }
  if (options === undefined || names === "any" || CHECKED in (options as object)) return;
  for (const [name, value] of Object.entries(options as object)) {
    if (value === undefined || names.includes(name)) continue;
    const text = `${call} has no option '${name}'; ${advice(value, names)}`;
    // A warning would come too late, because the transaction would be published.
    if (/^pre.?check$/i.test(name) || (value && /^(dry.?run|simulate)$/i.test(name))) throw new TypeError(text);
    // The account of an instruction has a default, so `AssetOperations` compares that one.
    const isFilter = names.includes("account") && !names.includes("id");
    if (isFilter && resemblesAccount(name) && value !== null && value !== Object(options).account) {
      throw new TypeError(text);
    }
    warnOnce(text);
  }
}

/** Whether `name` is "account", apart from its case and one letter that is missing, surplus, wrong or misplaced. */
export function resemblesAccount(name: string): boolean {
  const shortened = (word: string) => [word, ...[...word].map((_, at) => word.slice(0, at) + word.slice(at + 1))];
  return shortened(name.toLowerCase()).some((word) => shortened("account").includes(word));
}

function advice(wrong: unknown, names: Names): string {
  const isOperation = Array.isArray(wrong) && ["put", "delete", "require"].includes(wrong.flat()[0]);
  if (isOperation) return "pass all operations of a transaction in one array, such as submit([put(...), require(...)])";
  if (names === "any") return "its last argument is a plain object";
  return names.length === 0 ? "it takes no options" : `its last argument is an object with any of ${names.join(", ")}`;
}

/** `checkOptions` for a call that hands its options on. It returns a copy that the inner calls accept. */
export function checkedOptions<T>(call: string, names: Names, options: T, ...surplus: unknown[]): T {
  checkOptions(call, names, options, ...surplus);
  if (options === undefined || names === "any") return options;
  // Spreading alone would lose inherited options.
  const known = names.flatMap((name) => (name in Object(options) ? [[name, Object(options)[name]]] : []));
  return { ...options, ...Object.fromEntries(known), [CHECKED]: true };
}

/** Makes the methods of a class check their arguments before they do anything else. */
export function checkMethods<T extends object>(owner: string, prototype: T, signatures: Signatures<T>): void {
  const methods = prototype as Record<string, (...given: unknown[]) => unknown>;
  for (const [name, [index, names, throws]] of Object.entries(signatures as Record<string, [number, Names, string?]>)) {
    const method = methods[name]!;
    const checked = function (this: T, ...given: unknown[]): unknown {
      // As a callback of `Array.map`, a method also gets the item's index and the array.
      const isCallback = given.length === 3 && typeof given[1] === "number" && Array.isArray(given[2]);
      if (isCallback) given.length = 1;
      try {
        const options = checkedOptions(`${owner}.${name}`, names, given[index], ...given.slice(index + 1));
        if (options !== undefined) given[index] = options;
      } catch (error) {
        if (throws) throw error;
        return Promise.reject(error);
      }
      return method.apply(this, given);
    };
    methods[name] = Object.defineProperties(checked, { name: { value: name }, length: { value: method.length } });
  }
}
