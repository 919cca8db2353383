// Selects entries of the uncompressed tar archives, in the pax format, in which nodes store the results of commands.

const BLOCK_BYTES = 512;
const GLOBAL_HEADER = "g";
const EXTENDED_HEADER = "x";

const decodeField = (header, start, length) => new TextDecoder().decode(header.slice(start, start + length)).split("\0")[0];

/** Return the value of a record of an extended header. A path is cut at its first line break. */
const findRecord = (records, key) => new RegExp(`^\\d+ ${key}=(.*)`, "m").exec(records)?.[1];

/** Return an archive with only one top-level directory of another archive. */
export async function selectDirectory(archive, directory) {
  const parts = [];
  let records = "";
  for (let start = 0, offset = 0; offset < archive.size;) {
    const header = await archive.slice(offset, offset + BLOCK_BYTES).arrayBuffer();
    const [name, type] = [decodeField(header, 0, 100), decodeField(header, 156, 1)];
    if (!name) break;
    const sizeBytes = Number(findRecord(records, "size") ?? parseInt(decodeField(header, 124, 12), 8));
    const dataStart = offset + BLOCK_BYTES;
    offset = dataStart + Math.ceil(sizeBytes / BLOCK_BYTES) * BLOCK_BYTES;
    if (type === EXTENDED_HEADER) {
      records = await archive.slice(dataStart, dataStart + sizeBytes).text();
      continue;
    }
    if (type === GLOBAL_HEADER || (findRecord(records, "path") ?? name).split("/")[0] === directory) parts.push(archive.slice(start, offset));
    [start, records] = [offset, ""];
  }
  return new Blob([...parts, new Uint8Array(2 * BLOCK_BYTES)]);
}
