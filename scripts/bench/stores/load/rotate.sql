-- A token is one number, family * 2^32 + generation, in 32 digits, so that nobody needs to remember
-- tokens. Without a row, because the presented token is not the current one, \gset ends the run.
\set turn :turn + 1
\set share (:keys - 1 - :client_id) / :callers + 1
\set family :client_id + :callers * (:turn % :share)
\set presented :family * 4294967296 + :turn / :share
\set successor :presented + 1
UPDATE family SET token = lpad(:successor::text, 32, '0'), spent = token, expires_at = now() + interval '30 days' WHERE id = :family AND token = lpad(:presented::text, 32, '0') RETURNING id \gset
