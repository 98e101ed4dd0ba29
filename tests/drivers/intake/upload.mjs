// This program records uploads with libsql's client. Each argument is commit:PATH or rollback:PATH.
import { createClient } from '@libsql/client';

const db = createClient({ url: 'file:shop.db', timeout: 60000 });
for (const argument of process.argv.slice(2)) {
  const [ending, path] = argument.split(':');
  const transaction = await db.transaction('write');
  await transaction.execute({ sql: 'INSERT INTO uploads VALUES (?)', args: [path] });
  await transaction.execute({ sql: "INSERT INTO outgoing_jobs(topic, value) VALUES ('uploads', ?)", args: [path] });
  await transaction[ending]();
}
db.close();
