// sync({force: true}) drops and creates all tables and enums, each statement in a transaction of its own.
const { Sequelize, DataTypes } = require('sequelize');

const { PGDATABASE, PGUSER, PGHOST: host, PGPORT: port } = process.env;
const db = new Sequelize(PGDATABASE, PGUSER, '', { dialect: 'postgres', host, port, logging: false, define: { timestamps: false } });
const Customer = db.define('Customer', { email: { type: DataTypes.STRING, unique: true } });
Customer.hasMany(db.define('Order', { state: DataTypes.ENUM('new', 'paid') }), { onDelete: 'CASCADE' });

const insert = async (name = 'later') => (await Customer.create({ email: `${name}@example.com` })).createOrder({ state: 'paid' });
const steps = {
  async setup() {
    await db.sync();
    for (let i = 0; i < 50; i++) await insert(i);
  },
  accident: () => db.sync({ force: true }),
  intended: () => db.sync(),
  next: () => db.sync({ alter: true }),
  insert,
};

(async () => {
  for (const step of process.argv.slice(2)) await steps[step]();
  await db.close();
})();
