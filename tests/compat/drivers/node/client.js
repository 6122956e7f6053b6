// Usage: node client.js DATABASE. Speaks the protocol of tests/support/connection_process.py.
"use strict";
const Database = require("better-sqlite3");
const db = new Database(process.argv[2]);

function execute(sql) {
  try {
    const statement = db.prepare(sql);
    if (statement.reader) return { rows: statement.raw().all() };
    statement.run();
    return { rows: [] };
  } catch (error) {
    return { error: error.message };
  }
}

require("readline").createInterface({ input: process.stdin })
  .on("line", (sql) => console.log(JSON.stringify(execute(sql))))
  .on("close", () => db.close());
