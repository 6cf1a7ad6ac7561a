// Reads a part's output archive. The format is defined by `OutputIndex` in the crate mesh30k-types.

/** The size in bytes of the field of each `Exit` variant, by tag. A text has its length in front. */
const TEXT = -1;
const EXIT_BYTES = [1, TEXT, 0, 0, 1, 8, 0, 4, TEXT, 0];
/** Text may have this many bytes that are not UTF-8, as a count or as a share. Random bytes have over 40 %. */
const INVALID_MAX = { count: 8, share: 0.3 };

/**
 * Splits an archive into stdout, stderr and the output files, without copying their contents.
 * @param {Blob} archive
 * @param {string} dir The directory to which the paths in the archive are relative.
 * @returns {Promise<{ name: string, content: Blob }[]>}
 */
export async function unpack(archive, dir) {
  const length = new DataView(await archive.slice(0, 4).arrayBuffer()).getUint32(0, true);
  const index = new DataView(await archive.slice(4, 4 + length).arrayBuffer());
  let offset = 0;
  const skip = (bytes) => (offset += bytes) - bytes;
  const u32 = () => index.getUint32(skip(4), true);
  const u64 = () => Number(index.getBigUint64(skip(8), true));
  const text = (bytes = u32()) => new TextDecoder().decode(new Uint8Array(index.buffer, skip(bytes), bytes));
  let end = 4 + length;
  // The media type ensures that a browser never renders untrusted output as a page.
  const entry = (name, bytes = u64()) => ({ name, content: archive.slice(end, (end += bytes), 'application/octet-stream') });

  const exitBytes = EXIT_BYTES[index.getUint8(skip(1))];
  skip(exitBytes === TEXT ? u32() : exitBytes);
  const entries = [entry('stdout'), entry('stderr')];
  for (let files = u32(); files > 0; files -= 1) entries.push(entry(`${dir}/${text()}`));
  // The rest of the index lists executable bits, links and omitted files, which a download cannot carry.
  return entries;
}

/**
 * Returns up to `bytes` of the content as text, or null if it is binary.
 * @param {Blob} content
 */
export async function preview(content, bytes) {
  const start = await content.slice(0, bytes).arrayBuffer();
  // Streaming mode drops a character that the limit has cut in two.
  const text = new TextDecoder().decode(start, { stream: content.size > bytes });
  const invalid = text.split('\ufffd').length - 1;
  return text.includes('\0') || invalid > Math.max(INVALID_MAX.count, INVALID_MAX.share * text.length) ? null : text;
}
