
// Formats numbers, times and znode data.

const digits = (value) => Number(value.toPrecision(3)).toLocaleString("en-US", { maximumFractionDigits: 2 });

const count = (value) => value?.toLocaleString("en-US");

const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

function scaled(value, step, units) {
  if (value == null) return null;
  let unit = 0;
  for (; value >= 999.5 && unit < units.length - 1; unit++) value /= step;
  return digits(value) + units[unit];
}

const compact = (value) => scaled(value, 1000, ["", "k", "M", "G"]);
const size = (bytes) => scaled(bytes, 1024, [" B", " KiB", " MiB", " GiB", " TiB"]);
const latency = (micros) => scaled(micros, 1000, [" µs", " ms", " s"]);

function duration(ms) {
  if (ms == null) return null;
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const [minutes, hours, days] = [60, 3600, 86400].map((unit) => Math.floor(seconds / unit));
  if (days) return `${days} d ${hours % 24} h`;
  if (hours) return `${hours} h ${minutes % 60} min`;
  return minutes ? `${minutes} min` : `${seconds} s`;
}

const clock = (wall) => new Date(wall).toLocaleTimeString("en-GB");

// The Swedish locale is used because it formats dates as ISO 8601 does.
const dateTime = (wall) => new Date(wall).toLocaleString("sv-SE");

const fromBase64 = (text) => Uint8Array.from(atob(text), (letter) => letter.charCodeAt(0));

const toBase64Url = (bytes) =>
  btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join("")).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");

const toHex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

function fromHex(text) {
  const letters = text.replace(/\s/g, "");
  if (letters.length % 2 || /[^0-9a-f]/i.test(letters)) throw new Error("Write each byte as two hexadecimal digits.");
  return Uint8Array.from(letters.match(/../g) ?? [], (pair) => parseInt(pair, 16));
}

/** The bytes as text, or null if they are not printable UTF-8. */
function toText(bytes) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    return /[\x00-\x08\x0b\x0c\x0e-\x1f]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

function hexDump(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const row = bytes.subarray(at, at + 16);
    const letters = Array.from(row, (byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "."));
    lines.push(`${at.toString(16).padStart(6, "0")}  ${toHex(row).padEnd(47)}  ${letters.join("")}`);
  }
  return lines.join("\n");
}

function isJson(text) {
  try {
    return typeof JSON.parse(text ?? "") === "object";
  } catch {
    return false;
  }
}

const JSON_COLORED_MAX = 5000;
const JSON_INDENT_MAX = 20;

/** Indents and colors valid JSON. It works on the text, because parsing would round large integers and reorder keys. */
function prettyJson(text) {
  const tokens = text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g);
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, JSON_INDENT_MAX))}`;
  const parts = tokens.map((token, index) => {
    if (token === "{" || token === "[") return depth++, token + newLine();
    if (token === "}" || token === "]") return depth--, newLine() + token;
    if (token === ",") return token + newLine();
    if (token === ":") return ": ";
    if (tokens.length > JSON_COLORED_MAX) return token;
    return h("span", { class: tokens[index + 1] === ":" ? "key" : token.startsWith('"') ? "string" : "literal" }, token);
  });
  return tokens.length > JSON_COLORED_MAX ? parts.join("") : parts;
}

/** The permissions in zkCli's order: letter, bit and name. */
const PERMISSIONS = [["c", 4, "create"], ["d", 8, "delete"], ["r", 1, "read"], ["w", 2, "write"], ["a", 16, "admin"]];

const permissionNames = (perms) => PERMISSIONS.filter(([, bit]) => perms & bit).map(([, , name]) => name).join(", ") || "none";

const aclText = (acl) =>
  acl.map(({ scheme, id, perms }) => `${scheme}:${id}:${PERMISSIONS.map(([letter, bit]) => (perms & bit ? letter : "")).join("")}`).join("\n");

/** Translates lines such as `world:anyone:r` into the form fields of the API. */
function aclFields(text) {
  return text.split("\n").map((line) => line.trim()).filter(Boolean).map((line) => {
    const [, identity, letters] = line.match(/^([^:]+:.*):([cdrwa]*)$/) ?? [];
    if (!identity) throw new Error(`"${line}" is not of the form scheme:id:permissions.`);
    return ["acl", `${PERMISSIONS.reduce((bits, [letter, bit]) => bits + (letters.includes(letter) ? bit : 0), 0)}:${identity}`];
  });
}
