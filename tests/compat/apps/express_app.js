// An ordinary Express application with the same routes and table as deploy/examples/django.
const Database = require("better-sqlite3");
const express = require("express");

const db = new Database(process.env.DATABASE_PATH, {timeout: 20000});
db.pragma("journal_mode = WAL");
db.exec("CREATE TABLE IF NOT EXISTS notes(id INTEGER PRIMARY KEY, text TEXT NOT NULL)");
const insert = db.prepare("INSERT INTO notes(text) VALUES(?)");
const select = db.prepare("SELECT id, text FROM notes WHERE id = ?");

const app = express();

app.post("/notes", express.urlencoded(), (request, response) => {
  const {text} = request.body;
  response.status(201).json({id: insert.run(text).lastInsertRowid, text});
});

app.get("/notes/:id", (request, response) => {
  const note = select.get(request.params.id);
  if (note) response.json(note);
  else response.sendStatus(404);
});

app.listen(process.env.PORT, "127.0.0.1");
