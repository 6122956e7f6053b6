# Usage: ruby client.rb DATABASE. Speaks the protocol of tests/support/connection_process.py.
require "json"
require "sqlite3"

$stdout.sync = true
db = SQLite3::Database.new(ARGV[0])
$stdin.each_line do |sql|
  puts JSON.generate(rows: db.execute(sql))
rescue SQLite3::Exception => e
  puts JSON.generate(error: e.message)
end
db.close
