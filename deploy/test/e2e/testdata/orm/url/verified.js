// Prints whether node-postgres has verified the server, and the number of orders.
const { Client } = require('pg');

async function main() {
  const client = new Client({ connectionString: process.env.DATABASE_URL });
  await client.connect();
  const { rows } = await client.query('select count(*) from orders');
  console.log(client.connection.stream.authorized, rows[0].count);
  await client.end();
}

main();
