import { readFileSync, writeFileSync } from "node:fs";
import { gzipSync } from "node:zlib";

/** All that a first visit loads, compressed. */
const MAX_BYTES = 300_000;

/** The manager compresses nothing itself. */
const gzip = {
  name: "gzip",
  writeBundle({ dir }, bundle) {
    let total = 0;
    for (const name of Object.keys(bundle).filter((name) => name.startsWith("assets/"))) {
      const packed = gzipSync(readFileSync(`${dir}/${name}`), { level: 9 });
      writeFileSync(`${dir}/${name}.gz`, packed);
      total += packed.length;
    }
    if (total > MAX_BYTES) this.error(`the console has ${total} bytes, ${MAX_BYTES} are allowed`);
  },
};

export default {
  base: "/console/",
  plugins: [gzip],
  build: {
    chunkSizeWarningLimit: 1000,
    rolldownOptions: { onLog: (level, log, next) => log.code === "MODULE_LEVEL_DIRECTIVE" || next(level, log) },
  },
  server: { proxy: { "/api": "http://127.0.0.1:8080" } },
};
