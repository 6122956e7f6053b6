apiVersion: v2
name: notes
description: An application with a SQLite database and uploads on a claim. It knows nothing of Sluice
version: 1.0.0
