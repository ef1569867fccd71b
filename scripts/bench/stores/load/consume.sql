\set turn :turn + 1
\set record :client_id + :callers * :turn
\set token :record * 4294967296
DELETE FROM family WHERE id = :record AND token = lpad(:token::text, 32, '0') RETURNING id \gset
