/**
 * Replaces the filters in a position with their checksum, as a node does. The clients for Go and Python and the command
 * save positions with all their filters, which can be too long for a URL. A damaged position stays as it is, so that
 * the node refuses it.
 */
export function shorten(position: string): string {
  const [text, sum] = String(position).split("&sum=");
  const filters = new URLSearchParams(text).getAll("filter");
  if (filters.length === 0 || sum !== crc32c(text)) return position;

  const short = `${text.replace(/&filter=[^&]*/g, "")}&filters=${crc32c(filters.join("\n"))}`;
  return `${short}&sum=${crc32c(short)}`;
}

function crc32c(text: string): string {
  let crc = ~0;
  for (const byte of new TextEncoder().encode(text)) {
    crc ^= byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? 0x82f63b78 : 0);
  }
  return (~crc >>> 0).toString(16).padStart(8, "0");
}
