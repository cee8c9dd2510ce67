// Runs the workers of node-postgres. pgx/main.go describes what a client does.
const { readFileSync } = require('node:fs')
const { setTimeout } = require('node:timers/promises')
const pg = require('pg')

const pause = 200

const createPool = new Function('pg', `${readFileSync('settings', 'utf8')}\nreturn pool`)
const pool = createPool(pg)

async function repeat(statement) {
  for (;;) {
    try {
      const result = await pool.query({ text: statement, rowMode: 'array' })
      console.log(result.rows[0][0])
    } catch (error) {
      console.log(error.message)
    }
    await setTimeout(pause)
  }
}

for (const statement of process.env.STATEMENTS.split('\n')) {
  repeat(statement)
}
