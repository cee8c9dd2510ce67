// Package notvalid lets old rows return past a check constraint that is NOT VALID.
//
// Such a constraint tolerates the rows that are older than itself, but rejects them when they are written again:
//
//	INSERT INTO products VALUES (1, -5);
//	ALTER TABLE products ADD CHECK (price >= 0) NOT VALID;
//	DELETE FROM products;                    -- the accident
//	INSERT INTO products VALUES (1, -5);     -- its undo, which fails
//
// PostgreSQL cannot disable a check. To suspend one is therefore to drop it before the rows are written, and to add it
// again in the same transaction, so that no other session sees the table without it. The callers decide which
// constraints the old rows may violate.
package notvalid
