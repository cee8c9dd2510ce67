// sync({alter: true}) looks up foreign keys by the URL's database, and adds those that it does not find.
const { Sequelize } = require('sequelize');

const db = new Sequelize(process.env.DATABASE_URL, { logging: false });
db.define('book', {}).belongsTo(db.define('author', {}));

(async () => {
  await db.sync();
  await db.sync({ alter: true });
  const [keys] = await db.query("select from pg_constraint where conrelid = 'books'::regclass and contype = 'f'");
  console.log(keys.length);
  await db.close();
})();
