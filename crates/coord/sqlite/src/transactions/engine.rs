//! The engine's calls for transactions.

use std::any::Any;

use esker_coord_api::{
    BoxFuture, Engine as _, EngineEffects, EngineTransaction, ForeignTransaction, Result, TransactionEngine,
};
use esker_db_sqlite::HeldTransaction;

use crate::{Error, SqliteEngine, SqliteTransaction, transactions::joined::JoinedTransaction};

impl TransactionEngine for SqliteEngine {
    fn begin(&self) -> BoxFuture<'_, Result<Box<dyn EngineTransaction>>> {
        Box::pin(async move {
            let held = self.database.begin().await.map_err(Error::from)?;
            let transaction: Box<dyn EngineTransaction> =
                Box::new(SqliteTransaction::new(held, self.clock.clone()));
            Ok(transaction)
        })
    }

    fn continue_held(&self, held: Box<dyn Any + Send>) -> Option<Box<dyn EngineTransaction>> {
        let held = held.downcast::<HeldTransaction>().ok();
        let held = held.filter(|held| held.is_of(&self.database))?;
        Some(Box::new(SqliteTransaction::new(*held, self.clock.clone())))
    }

    fn join<'t>(&self, transaction: Box<dyn ForeignTransaction + 't>) -> Result<Box<dyn EngineEffects + 't>> {
        if self.is_closed() {
            return Err(esker_coord_api::Error::Closed);
        }
        Ok(Box::new(JoinedTransaction::new(
            self.database.clone(),
            self.clock.clone(),
            transaction,
        )))
    }
}
