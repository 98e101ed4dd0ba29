# frozen_string_literal: true

# This worker stores the checksum of each uploaded file. Run: ruby worker.rb PATH/TO/msg.so
require 'digest'
require 'sqlite3'

CLAIM = "SELECT id, token, value FROM msg_claim('uploads', 1, NULL, '1s') WHERE renew = 1"
RETRY = "INSERT OR IGNORE INTO msg_acks(id, token, action, error) VALUES (?, ?, 'retry', ?)"

# Does the slow work first, which may outlast the lease, and then commits its row with the acknowledgement.
def handle(db, id, token, path)
  checksum = Digest::SHA256.file(path).hexdigest
  db.transaction(:immediate)
  db.execute('INSERT INTO checksums VALUES (?, ?)', [path, checksum])
  db.execute('INSERT INTO msg_acks(id, token) VALUES (?, ?)', [id, token]) # This fails if the claim was lost.
  db.commit
ensure
  db.rollback if db.transaction_active?
end

def settle(db, id, token, path)
  handle(db, id, token, path)
rescue StandardError => e
  db.execute(RETRY, [id, token, e.message])
ensure
  # If the job could not be settled, this ends the renewal so that the job returns.
  db.execute('SELECT msg_claim_timeout(?, ?, 0)', [id, token])
end

stopping = false
%w[TERM INT].each { |signal| trap(signal) { stopping = true } }

db = SQLite3::Database.new('shop.db')
db.busy_timeout = 3_600_000 # A finished job waits up to an hour for a locked file.
db.enable_load_extension(true)
db.load_extension(ARGV.fetch(0))
db.enable_load_extension(false)
db.execute('CREATE TABLE IF NOT EXISTS checksums(path TEXT, sha256 TEXT)')

until stopping
  begin
    job = db.execute(CLAIM).first
    settle(db, *job) if job
  rescue SQLite3::Exception => e
    warn e.message
    sleep 1
  end
end
db.close
