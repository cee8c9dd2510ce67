-- The database that the guides assume.
CREATE ROLE app LOGIN PASSWORD 'app-secret';
ALTER ROLE postgres PASSWORD 'admin-secret';
CREATE DATABASE shop OWNER app;
\connect shop
SET ROLE app;
CREATE TABLE products (id int PRIMARY KEY, price numeric NOT NULL);
INSERT INTO products SELECT i, 10 * i FROM generate_series(1, 10) i;
CREATE TABLE orders (id int PRIMARY KEY, product int NOT NULL, quantity int NOT NULL);
INSERT INTO orders SELECT i, 1 + i % 10, 1 + i % 4 FROM generate_series(1, 1000) i;
